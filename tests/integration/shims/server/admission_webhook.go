//shim:for k8s.io/kubernetes/test/integration/framework

package framework

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"

	admissionv1 "k8s.io/api/admission/v1"
	registrationv1 "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/client-go/kubernetes"
	"k8s.io/on-kontiki/harness"
)

// serveAdmission makes a webhook of a test's admission plugin.
func serveAdmission(t testing.TB, client kubernetes.Interface, plugin admission.Interface) {
	server := httptest.NewTLSServer(harness.ReviewHandler(func(review *admissionv1.AdmissionReview) {
		request := admission.Attributes{Kind: schema.GroupVersionKind(review.Request.Kind)}
		err := plugin.Validate(t.Context(), request, nil)
		review.Response = &admissionv1.AdmissionResponse{UID: review.Request.UID, Allowed: err == nil}
	}))

	webhook := registrationv1.ValidatingWebhook{
		Name:                    "plugin.example.com",
		AdmissionReviewVersions: []string{"v1"},
		SideEffects:             new(registrationv1.SideEffectClassNone),
		ClientConfig: registrationv1.WebhookClientConfig{
			URL:      &server.URL,
			CABundle: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		},
		Rules: []registrationv1.RuleWithOperations{{
			Operations: []registrationv1.OperationType{registrationv1.Create},
			Rule:       registrationv1.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{"pods"}},
		}},
	}
	configuration := &registrationv1.ValidatingWebhookConfiguration{
		ObjectMeta: metav1.ObjectMeta{Name: "plugin"},
		Webhooks:   []registrationv1.ValidatingWebhook{webhook},
	}

	configurations := client.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	if _, err := configurations.Create(t.Context(), configuration, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}
