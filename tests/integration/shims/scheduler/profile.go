//shim:for k8s.io/kubernetes/pkg/scheduler/profile

package profile

func NewRecorderFactory(any) any { return nil }
