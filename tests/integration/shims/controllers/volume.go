//shim:for k8s.io/kubernetes/pkg/volume

package volume

import (
	"context"

	"k8s.io/client-go/kubernetes"
)

type (
	VolumeConfig  struct{}
	VolumeOptions struct{}
)

// A VolumePlugin is an external provisioner here, because Kontiki has none in its process.
type VolumePlugin interface {
	Run(context.Context, kubernetes.Interface)
}
