//shim:for k8s.io/kubernetes/pkg/controller/namespace

package namespace

import "k8s.io/on-kontiki/harness"

type NamespaceController = harness.Controller

func NewNamespaceController(arguments ...any) *harness.Controller {
	return harness.NewController("namespace-controller", arguments)
}
