//shim:for k8s.io/apiserver/pkg/quota/v1/generic

package generic

func ListerFuncForResourceFunc(any) any { return nil }
func NewRegistry(any) any               { return nil }
