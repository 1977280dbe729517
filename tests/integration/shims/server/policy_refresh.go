//shim:for k8s.io/apiserver/pkg/admission/plugin/policy/generic

package generic

func SetPolicyRefreshIntervalForTests(any) func() { return func() {} }
