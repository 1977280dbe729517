//shim:for k8s.io/kubernetes/test/integration/job

package job

import "k8s.io/on-kontiki/harness"

func validateCounterMetric(...any) { harness.Unchecked("a counter in the Job controller's process") }
func resetMetrics()                {}
