//shim:for k8s.io/kubernetes/pkg/volume/testing

package testing

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	storagehelpers "k8s.io/component-helpers/storage/volume"
)

// FakeVolumePlugin follows the protocol of external provisioners.
type FakeVolumePlugin struct {
	PluginName            string
	ProvisionDelaySeconds int

	Host, Config, LastProvisionerOptions       any
	NewAttacherCallCount, NewDetacherCallCount any
	Mounters, Unmounters, Attachers, Detachers any
}

func NewFakeVolumeHost(...any) any { return nil }

// Run ignores failed requests, because the next resync repeats them.
func (p *FakeVolumePlugin) Run(ctx context.Context, client kubernetes.Interface) {
	handle := func(object any) {
		switch object := object.(type) {
		case *corev1.PersistentVolumeClaim:
			if object.Spec.VolumeName == "" && object.Annotations[storagehelpers.AnnStorageProvisioner] == p.PluginName {
				delay := time.Duration(p.ProvisionDelaySeconds) * time.Second
				time.AfterFunc(delay, func() { p.provision(ctx, client, object.DeepCopy()) })
			}
		case *corev1.PersistentVolume:
			isOurs := object.Annotations[storagehelpers.AnnDynamicallyProvisioned] == p.PluginName
			if isOurs && object.Status.Phase == corev1.VolumeReleased {
				client.CoreV1().PersistentVolumes().Delete(ctx, object.Name, metav1.DeleteOptions{})
			}
		}
	}
	handler := cache.ResourceEventHandlerFuncs{AddFunc: handle, UpdateFunc: func(_, object any) { handle(object) }}

	factory := informers.NewSharedInformerFactory(client, 5*time.Second)
	factory.Core().V1().PersistentVolumeClaims().Informer().AddEventHandler(handler)
	factory.Core().V1().PersistentVolumes().Informer().AddEventHandler(handler)
	factory.Start(ctx.Done())
}

func (p *FakeVolumePlugin) provision(ctx context.Context, client kubernetes.Interface, claim *corev1.PersistentVolumeClaim) {
	className := storagehelpers.GetPersistentVolumeClaimClass(claim)
	class, err := client.StorageV1().StorageClasses().Get(ctx, className, metav1.GetOptions{})
	if err != nil {
		return
	}

	if _, fails := class.Parameters[ExpectProvisionFailureKey]; fails {
		// This asks the scheduler for another node.
		delete(claim.Annotations, storagehelpers.AnnSelectedNode)
		client.CoreV1().PersistentVolumeClaims(claim.Namespace).Update(ctx, claim, metav1.UpdateOptions{})
		return
	}

	provisioned := &corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{
			Name:        "pvc-" + string(claim.UID),
			Annotations: map[string]string{storagehelpers.AnnDynamicallyProvisioned: p.PluginName},
		},
		Spec: corev1.PersistentVolumeSpec{
			AccessModes:                   claim.Spec.AccessModes,
			Capacity:                      claim.Spec.Resources.Requests,
			ClaimRef:                      &corev1.ObjectReference{Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
			StorageClassName:              className,
			PersistentVolumeReclaimPolicy: corev1.PersistentVolumeReclaimDelete,
			PersistentVolumeSource:        corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/unused"}},
		},
	}
	client.CoreV1().PersistentVolumes().Create(ctx, provisioned, metav1.CreateOptions{})
}
