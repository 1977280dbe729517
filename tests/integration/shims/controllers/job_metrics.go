//shim:for k8s.io/kubernetes/pkg/controller/job/metrics

package metrics

var (
	JobByExternalControllerTotal, JobFinishedIndexesTotal, JobFinishedNum   any
	JobPodsCreationTotal, JobPodsFinished                                   any
	PodFailuresHandledByFailurePolicy, TerminatedPodsTrackingFinalizerTotal any
)
