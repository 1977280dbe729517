//shim:for k8s.io/kubernetes/pkg/controller/daemon

package daemon

import "k8s.io/on-kontiki/harness"

type DaemonSetsController = harness.Controller

func NewDaemonSetsController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("daemon-set-controller", arguments), nil
}
