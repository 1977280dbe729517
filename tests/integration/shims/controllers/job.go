//shim:for k8s.io/kubernetes/pkg/controller/job

package job

import (
	"time"

	"k8s.io/on-kontiki/harness"
)

type Controller = harness.Controller

var DefaultJobPodFailureBackOff = 10 * time.Second

// Tests lower these to go faster, which has no effect on Kontiki.
var (
	SyncJobBatchPeriod                          time.Duration
	MaxUncountedPods, MaxPodCreateDeletePerSync int
)

func NewController(arguments ...any) (*Controller, error) {
	controller := harness.NewController("job-controller", arguments)
	controller.Flags = append(controller.Flags, "--job-backoff="+DefaultJobPodFailureBackOff.String())
	return controller, nil
}
