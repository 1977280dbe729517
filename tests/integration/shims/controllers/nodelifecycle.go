//shim:for k8s.io/kubernetes/pkg/controller/nodelifecycle

package nodelifecycle

import "k8s.io/on-kontiki/harness"

func NewNodeLifecycleController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("node-controller", arguments), nil
}
