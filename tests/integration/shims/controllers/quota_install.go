//shim:for k8s.io/kubernetes/pkg/quota/v1/install

package install

type configuration struct{ IgnoredResources any }

func (configuration) Evaluators() any { return nil }

func NewQuotaConfigurationForControllers(...any) (configuration, error) { return configuration{}, nil }
