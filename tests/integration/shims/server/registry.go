//shim:for k8s.io/apiserver/pkg/registry/generic

package generic

import "k8s.io/apiserver/pkg/storage/storagebackend"

type RESTOptions struct{ StorageConfig *storagebackend.Config }
