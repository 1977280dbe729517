//shim:for k8s.io/kubernetes/pkg/controlplane

package controlplane

import (
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authorization/authorizer"
)

// Config has what Kontiki can follow through its webhooks, and what tests can do without.
type Config struct {
	ControlPlane struct {
		Generic struct {
			Authentication struct {
				Authenticator authenticator.Request
				APIAudiences  []string
			}
			Authorization        struct{ Authorizer authorizer.Authorizer }
			AdmissionControl     admission.Interface
			EnableProfiling      bool
			LoopbackClientConfig struct{ BearerToken string }
		}
		Extra struct{ APIResourceConfigSource resources }
	}
	Extra struct{ EndpointReconcilerType string }
}

type resources struct{}

func DefaultAPIResourceConfigSource() resources                  { return resources{} }
func (resources) EnableVersions(...schema.GroupVersion)          {}
func (resources) EnableResources(...schema.GroupVersionResource) {}
