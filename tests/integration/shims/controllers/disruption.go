//shim:for k8s.io/kubernetes/pkg/controller/disruption

package disruption

import "k8s.io/on-kontiki/harness"

type DisruptionController = harness.Controller

func NewDisruptionController(arguments ...any) *harness.Controller {
	return harness.NewController("disruption-controller", arguments)
}

func NewDisruptionControllerInternal(arguments ...any) *harness.Controller {
	return harness.NewController("disruption-controller", arguments)
}
