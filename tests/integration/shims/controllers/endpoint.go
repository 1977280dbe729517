//shim:for k8s.io/kubernetes/pkg/controller/endpoint

package endpoint

import "k8s.io/on-kontiki/harness"

func NewEndpointController(arguments ...any) *harness.Controller {
	return harness.NewController("endpoint-controller", arguments)
}
