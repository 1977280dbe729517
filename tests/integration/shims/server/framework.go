//shim:for k8s.io/kubernetes/test/integration/framework

package framework

import (
	"context"
	"os"
	"testing"

	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app/testing"
	"k8s.io/kubernetes/pkg/controlplane"
	"k8s.io/on-kontiki/harness"
)

func EtcdMain(tests func() int)          { os.Exit(tests()) }
func SharedEtcd() *storagebackend.Config { return storagebackend.StartStore() }

func StartTestServer(_ context.Context, t testing.TB, setup TestServerSetup) (kubernetes.Interface, *rest.Config, TearDownFunc) {
	certFile, keyFile := harness.KeyPairFiles()
	settings := options.ServerRunOptions{ServiceClusterIPRanges: "10.0.0.0/24", ServiceAccountSigningKeyFile: keyFile}
	settings.Authentication.ClientCert.ClientCA = certFile
	settings.APIEnablement.RuntimeConfig = map[string]string{}
	settings.Authentication.Anonymous.Allow = true
	settings.Authorization.Modes = []string{"Node", "RBAC"}
	settings.Etcd.StorageConfig = *SharedEtcd()
	if setup.ModifyServerRunOptions != nil {
		setup.ModifyServerRunOptions(&settings)
	}
	flags := settings.AsFlags()

	var config controlplane.Config
	hooks := &config.ControlPlane.Generic
	noUsers := union.New()
	hooks.Authentication.Authenticator = noUsers
	hooks.Authorization.Authorizer = ofModes(t, &settings)
	hooks.LoopbackClientConfig.BearerToken = harness.LoopbackToken
	if setup.ModifyServerConfig != nil {
		setup.ModifyServerConfig(&config)
	}

	if hooks.Authentication.Authenticator == noUsers {
		hooks.Authentication.Authenticator = nil
	}
	if hooks.Authorization.Authorizer != LeftToKontiki {
		hasRBAC := flags.Lists("--authorization-mode", "RBAC")
		flags["--authorization-config"] = serveAuthorizer(hooks.Authorization.Authorizer, hasRBAC)
	}

	server, err := apiserver.Start(t, flags, &settings.Etcd.StorageConfig, hooks.Authentication.Authenticator)
	if err != nil {
		t.Fatal(err)
	}

	// As upstream, these clients are not throttled.
	server.ClientConfig.QPS = -1

	if hooks.AdmissionControl != nil {
		serveAdmission(t, kubernetes.NewForConfigOrDie(server.ClientConfig), hooks.AdmissionControl)
	}

	// A test clears the token to let its own authenticator see its requests, which a webhook does only with a token.
	if hooks.LoopbackClientConfig.BearerToken == "" {
		server.ClientConfig.BearerToken = "left-to-the-test"
	}
	return kubernetes.NewForConfigOrDie(server.ClientConfig), server.ClientConfig, TearDownFunc(server.TearDownFn)
}
