//shim:for k8s.io/kubernetes/pkg/controller/endpointslice

package endpointslice

import "k8s.io/on-kontiki/harness"

func NewController(arguments ...any) *harness.Controller {
	return harness.NewController("endpointslice-controller", arguments)
}
