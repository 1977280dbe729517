//shim:for k8s.io/apiextensions-apiserver/test/integration/fixtures

package fixtures

import (
	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	"k8s.io/apiextensions-apiserver/pkg/cmd/server/options"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app/testing"
	"k8s.io/on-kontiki/harness"
)

// Upstream's server of custom resources runs alone in these tests, and knows no namespaces.
func startWithoutNamespaces(t harness.T, flags []string) *apiserver.TestServer {
	flags = append(flags, "--disable-admission-plugins=NamespaceLifecycle")
	return apiserver.StartTestServerOrDie(t, nil, flags, storagebackend.StartStore())
}

func StartDefaultServer(t harness.T, flags ...string) (func(), *rest.Config, *options.CustomResourceDefinitionsServerOptions, error) {
	server := startWithoutNamespaces(t, flags)

	var used options.CustomResourceDefinitionsServerOptions
	used.RecommendedOptions.Etcd = &server.ServerOpts.Etcd.StorageConfig
	return server.TearDownFn, server.ClientConfig, &used, nil
}

func StartDefaultServerWithClients(t harness.T, flags ...string) (func(), clientset.Interface, dynamic.Interface, error) {
	tearDown, definitions, objects, _, _, err := StartDefaultServerWithClientsAndEtcd(t, flags...)
	return tearDown, definitions, objects, err
}

func StartDefaultServerWithClientsAndEtcd(t harness.T, flags ...string) (func(), clientset.Interface, dynamic.Interface, *clientv3.Client, string, error) {
	server := startWithoutNamespaces(t, flags)
	definitions := clientset.NewForConfigOrDie(server.ClientConfig)
	objects := dynamic.NewForConfigOrDie(server.ClientConfig)
	return server.TearDownFn, definitions, objects, server.EtcdClient, server.EtcdStoragePrefix, nil
}
