//shim:for k8s.io/kubernetes/cmd/kube-apiserver/app/testing

package testing

import (
	"net/http"

	authenticationv1 "k8s.io/api/authentication/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/request/bearertoken"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/authentication/token/tokenfile"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/on-kontiki/harness"
)

// serveTokens puts the administrator, the users of a token file and the test's own behind an authentication webhook.
func serveTokens(flags harness.Flags, users authenticator.Request) error {
	administrator := &user.DefaultInfo{
		Name:   user.APIServerUser,
		UID:    string(uuid.NewUUID()),
		Groups: []string{user.AllAuthenticated, user.SystemPrivilegedGroup},
	}
	chain := []authenticator.Request{
		bearertoken.New(tokenfile.New(map[string]*user.DefaultInfo{harness.LoopbackToken: administrator})),
	}

	if path := flags["--token-auth-file"]; path != "" {
		tokens, err := tokenfile.NewCSV(path)
		if err != nil {
			return err
		}
		chain = append(chain, bearertoken.New(tokens))
		delete(flags, "--token-auth-file")
	}

	if users != nil {
		chain = append(chain, users)
		// Tests change what their authenticators answer.
		flags["--authentication-token-webhook-cache-ttl"] = "0s"
	}

	handler := harness.ReviewHandler(func(review *authenticationv1.TokenReview) {
		review.Status = authenticate(union.New(chain...), review.Spec.Token)
	})
	flags["--authentication-token-webhook-config-file"] = harness.ServeWebhook(handler)
	return nil
}

func authenticate(users authenticator.Request, token string) authenticationv1.TokenReviewStatus {
	request := &http.Request{Header: http.Header{"Authorization": {"Bearer " + token}}}
	response, isKnown, _ := users.AuthenticateRequest(request)
	if !isKnown {
		return authenticationv1.TokenReviewStatus{}
	}

	info := authenticationv1.UserInfo{
		Username: response.User.GetName(),
		UID:      response.User.GetUID(),
		Groups:   response.User.GetGroups(),
		Extra:    map[string]authenticationv1.ExtraValue{},
	}
	for key, values := range response.User.GetExtra() {
		info.Extra[key] = values
	}
	return authenticationv1.TokenReviewStatus{Authenticated: true, User: info}
}
