//shim:for k8s.io/kubernetes/pkg/controller/statefulset

package statefulset

import "k8s.io/on-kontiki/harness"

type StatefulSetController = harness.Controller

func NewStatefulSetController(arguments ...any) *harness.Controller {
	return harness.NewController("statefulset-controller", arguments)
}
