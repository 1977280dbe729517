//shim:for k8s.io/kubernetes/pkg/controller/replicaset

package replicaset

import "k8s.io/on-kontiki/harness"

type ReplicaSetController = harness.Controller

func NewReplicaSetController(arguments ...any) *harness.Controller {
	return harness.NewController("replicaset-controller", arguments)
}
