//shim:for k8s.io/apiextensions-apiserver/pkg/cmd/server/options

package options

import (
	"k8s.io/apiserver/pkg/registry/generic"
	"k8s.io/apiserver/pkg/storage/storagebackend"
)

type CustomResourceDefinitionsServerOptions struct {
	RecommendedOptions struct{ Etcd *storagebackend.Config }
}

type getter struct{ storage *storagebackend.Config }

func NewCRDRESTOptionsGetter(storage storagebackend.Config, _, _ any) getter { return getter{&storage} }

func (g getter) GetRESTOptions(_, _ any) (generic.RESTOptions, error) {
	return generic.RESTOptions{StorageConfig: g.storage}, nil
}
