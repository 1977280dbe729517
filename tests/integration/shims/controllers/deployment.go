//shim:for k8s.io/kubernetes/pkg/controller/deployment

package deployment

import "k8s.io/on-kontiki/harness"

type DeploymentController = harness.Controller

func NewDeploymentController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("deployment-controller", arguments), nil
}
