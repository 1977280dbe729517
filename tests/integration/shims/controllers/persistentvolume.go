//shim:for k8s.io/kubernetes/pkg/controller/volume/persistentvolume

package persistentvolume

import (
	"context"

	"k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/pkg/volume"
	"k8s.io/on-kontiki/harness"
)

type ControllerParameters struct {
	KubeClient    kubernetes.Interface
	VolumePlugins []volume.VolumePlugin

	SyncPeriod, EnableDynamicProvisioning                                   any
	VolumeInformer, ClaimInformer, ClassInformer, PodInformer, NodeInformer any
}

type PersistentVolumeController struct{ parameters ControllerParameters }

func NewController(_ context.Context, parameters ControllerParameters) (*PersistentVolumeController, error) {
	return &PersistentVolumeController{parameters}, nil
}

func (c *PersistentVolumeController) Run(ctx context.Context) {
	client := c.parameters.KubeClient
	for _, plugin := range c.parameters.VolumePlugins {
		go plugin.Run(ctx, client)
	}
	harness.NewController("persistent-volume-binder", []any{client}).Run(ctx)
}
