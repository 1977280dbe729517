//shim:for k8s.io/kubernetes/cmd/kube-apiserver/app/testing

package testing

import (
	"net"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/client-go/rest"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	"k8s.io/on-kontiki/harness"
)

type TearDownFunc func()

type TestServerInstanceOptions struct{ EnableCertAuth, DisableInvariantChecks, SkipHealthzCheck bool }

type TestServer struct {
	ClientConfig      *rest.Config
	ServerOpts        *options.ServerRunOptions
	TearDownFn        TearDownFunc
	TmpDir            string
	EtcdClient        *clientv3.Client
	EtcdStoragePrefix string
}

func NewDefaultTestServerOptions() *TestServerInstanceOptions { return &TestServerInstanceOptions{} }

func StartTestServerOrDie(t harness.T, _ *TestServerInstanceOptions, flags []string, storage *storagebackend.Config) *TestServer {
	server, err := StartTestServer(t, nil, flags, storage)
	if err != nil {
		t.Fatalf("%v", err)
	}
	return &server
}

func StartTestServer(t harness.T, _ *TestServerInstanceOptions, flags []string, storage *storagebackend.Config) (TestServer, error) {
	return Start(t, harness.ParseFlags(flags), storage, nil)
}

// Start is where all shims start their servers. The test's own `users` may be nil.
func Start(t harness.T, flags harness.Flags, storage *storagebackend.Config, users authenticator.Request) (TestServer, error) {
	if err := serveTokens(flags, users); err != nil {
		return TestServer{}, err
	}
	server, err := harness.Start(t, storage.Store, flags)
	if err != nil {
		return TestServer{}, err
	}

	config := &rest.Config{
		Host:               "https://" + server.Host(),
		BearerToken:        harness.LoopbackToken,
		TLSClientConfig:    rest.TLSClientConfig{CAData: harness.CertPEM},
		QPS:                1000,
		Burst:              10000,
		DisableCompression: true,
		WrapTransport:      server.WrapTransport,
	}

	var used options.ServerRunOptions
	used.Etcd.StorageConfig = *storage
	used.GenericServerRunOptions.AdvertiseAddress = net.ParseIP(flags["--advertise-address"])
	used.SecureServing.BindPort = server.Port

	store, _, err := GetEtcdClients(storage.Transport)
	tearDown := func() {
		store.Close()
		server.Stop()
	}
	return TestServer{config, &used, tearDown, server.CertDir, store, storage.Prefix}, err
}

func GetEtcdClients(transport storagebackend.TransportConfig) (*clientv3.Client, clientv3.KV, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: transport.ServerList})
	return client, client, err
}
