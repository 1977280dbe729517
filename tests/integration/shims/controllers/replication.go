//shim:for k8s.io/kubernetes/pkg/controller/replication

package replication

import "k8s.io/on-kontiki/harness"

type ReplicationManager = harness.Controller

func NewReplicationManager(arguments ...any) *harness.Controller {
	return harness.NewController("replication-controller", arguments)
}
