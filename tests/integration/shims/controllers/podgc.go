//shim:for k8s.io/kubernetes/pkg/controller/podgc

package podgc

import "k8s.io/on-kontiki/harness"

type PodGCController = harness.Controller

// In Kontiki, the second of these removes the pods of a node that is out of service.
func NewPodGCInternal(arguments ...any) *harness.Controller {
	return harness.NewController("pod-garbage-collector,taint-eviction-controller", arguments)
}
