//shim:for k8s.io/kubernetes/pkg/controller/cronjob

package cronjob

import "k8s.io/on-kontiki/harness"

type ControllerV2 = harness.Controller

func NewControllerV2(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("cronjob-controller", arguments), nil
}
