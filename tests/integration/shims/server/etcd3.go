//shim:for k8s.io/apiserver/pkg/storage/etcd3

package etcd3

func TestOnlySetFatalOnDecodeError(...any) {}
