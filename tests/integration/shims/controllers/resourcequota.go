//shim:for k8s.io/kubernetes/pkg/controller/resourcequota

package resourcequota

import "k8s.io/on-kontiki/harness"

func NewController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("resourcequota-controller", arguments), nil
}

type ControllerOptions struct {
	QuotaClient, ResourceQuotaInformer, InformerFactory, InformersStarted any
	ResyncPeriod, ReplenishmentResyncPeriod                               any
	DiscoveryFunc, IgnoredResourcesFunc, Registry                         any
}
