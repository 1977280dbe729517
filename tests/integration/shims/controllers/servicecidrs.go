//shim:for k8s.io/kubernetes/pkg/controller/servicecidrs

package servicecidrs

import "k8s.io/on-kontiki/harness"

func NewController(arguments ...any) *harness.Controller {
	return harness.NewController("*", arguments)
}
