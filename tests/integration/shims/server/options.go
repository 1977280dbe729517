//shim:for k8s.io/kubernetes/cmd/kube-apiserver/app/options

package options

import (
	"fmt"
	"net"
	"strings"
	"time"

	"k8s.io/apiserver/pkg/storage/storagebackend"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/on-kontiki/harness"
)

// ServerRunOptions has what Kontiki can follow, and what tests can do without. A test that sets anything else does
// not compile, and is dropped.
type ServerRunOptions struct {
	Admission struct {
		GenericAdmission struct {
			DisablePlugins, EnablePlugins []string
			ConfigFile                    string
		}
	}
	APIEnablement struct{ RuntimeConfig cliflag.ConfigurationMap }
	Audit         struct {
		PolicyFile string
		LogOptions struct {
			Path, GroupVersionString string
			BatchOptions             struct{ Mode string }
		}
	}
	Authentication struct {
		Anonymous  struct{ Allow bool }
		ClientCert struct{ ClientCA string }
		TokenFile  struct{ TokenFile string }
	}
	Authorization struct {
		Modes                                                  []string
		PolicyFile                                             string
		WebhookConfigFile, WebhookVersion                      string
		WebhookCacheAuthorizedTTL, WebhookCacheUnauthorizedTTL time.Duration
	}
	Etcd struct {
		EnableWatchCache bool
		StorageConfig    storagebackend.Config
	}
	GenericServerRunOptions struct {
		AdvertiseAddress    net.IP
		MaxRequestBodyBytes int64
	}
	ServiceAccountSigningKeyFile string
	SecureServing                struct{ BindPort int }
	ServiceClusterIPRanges       string
}

func (o *ServerRunOptions) AsFlags() harness.Flags {
	flags := harness.Flags{
		"--admission-control-config-file": o.Admission.GenericAdmission.ConfigFile,
		"--anonymous-auth":                fmt.Sprint(o.Authentication.Anonymous.Allow),
		"--audit-log-path":                o.Audit.LogOptions.Path,
		"--audit-policy-file":             o.Audit.PolicyFile,
		"--authorization-mode":            strings.Join(o.Authorization.Modes, ","),
		"--client-ca-file":                o.Authentication.ClientCert.ClientCA,
		"--disable-admission-plugins":     strings.Join(o.Admission.GenericAdmission.DisablePlugins, ","),
		"--enable-admission-plugins":      strings.Join(o.Admission.GenericAdmission.EnablePlugins, ","),
		"--runtime-config":                o.APIEnablement.RuntimeConfig.String(),
		"--service-cluster-ip-range":      o.ServiceClusterIPRanges,
		"--token-auth-file":               o.Authentication.TokenFile.TokenFile,
	}
	if kubeconfig := o.Authorization.WebhookConfigFile; kubeconfig != "" {
		flags["--authorization-config"] = harness.AuthorizationConfig(kubeconfig)
	}
	return flags
}
