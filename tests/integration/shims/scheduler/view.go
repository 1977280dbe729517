//shim:for k8s.io/kubernetes/pkg/scheduler

package scheduler

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/on-kontiki/harness"
)

// A view answers from the API what tests ask of the scheduler's cache while they set a scene.
type view struct {
	ctx    context.Context
	client kubernetes.Interface
}

func (v view) NodeCount() int {
	nodes, _ := v.client.CoreV1().Nodes().List(v.ctx, metav1.ListOptions{})
	return len(nodes.Items)
}

func (v view) PodCount() (int, error) {
	bound, err := v.client.CoreV1().Pods("").List(v.ctx, metav1.ListOptions{FieldSelector: "spec.nodeName!="})
	return len(bound.Items), err
}

func (v view) GetPod(pod *corev1.Pod) (*corev1.Pod, error) {
	return v.client.CoreV1().Pods(pod.Namespace).Get(v.ctx, pod.Name, metav1.GetOptions{})
}

func (view) PendingPods() ([]*corev1.Pod, string) {
	harness.Unchecked("the queue in the scheduler's process")
	return nil, ""
}
