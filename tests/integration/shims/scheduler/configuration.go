//shim:for k8s.io/kubernetes/pkg/scheduler/apis/config/testing

package testing

import configv1 "k8s.io/kube-scheduler/config/v1"

func V1ToInternalWithDefaults(_ any, config configv1.KubeSchedulerConfiguration) *configv1.KubeSchedulerConfiguration {
	return &config
}
