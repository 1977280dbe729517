package harness

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
)

// ReviewHandler answers each review with itself, after `answer` has filled it in.
func ReviewHandler[Review any](answer func(*Review)) http.Handler {
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		var review Review
		if err := json.NewDecoder(request.Body).Decode(&review); err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
			return
		}

		answer(&review)
		response.Header().Set("Content-Type", "application/json")
		json.NewEncoder(response).Encode(review)
	})
}

// ServeWebhook returns the path of the webhook's kubeconfig.
func ServeWebhook(handler http.Handler) string {
	server := httptest.NewServer(handler)
	return WriteJSON(object{
		"apiVersion":      "v1",
		"kind":            "Config",
		"clusters":        []object{{"name": "webhook", "cluster": object{"server": server.URL}}},
		"contexts":        []object{{"name": "webhook", "context": object{"cluster": "webhook"}}},
		"current-context": "webhook",
	})
}

// AuthorizationConfig returns the path of a file that puts a webhook before Kontiki's own authorizers.
func AuthorizationConfig(kubeconfig string) string {
	webhook := object{
		"timeout":                    "30s",
		"failurePolicy":              "Deny",
		"subjectAccessReviewVersion": "v1",
		"cacheAuthorizedRequests":    false,
		"cacheUnauthorizedRequests":  false,
		"connectionInfo":             object{"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
	}
	return WriteJSON(object{
		"apiVersion": "apiserver.config.k8s.io/v1",
		"kind":       "AuthorizationConfiguration",
		"authorizers": []object{
			{"type": "Webhook", "name": "test", "webhook": webhook},
			{"type": "Node", "name": "node"},
			{"type": "RBAC", "name": "rbac"},
		},
	})
}
