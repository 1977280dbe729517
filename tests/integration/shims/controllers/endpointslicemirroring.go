//shim:for k8s.io/kubernetes/pkg/controller/endpointslicemirroring

package endpointslicemirroring

import "k8s.io/on-kontiki/harness"

func NewController(arguments ...any) *harness.Controller {
	return harness.NewController("endpointslice-controller", arguments)
}
