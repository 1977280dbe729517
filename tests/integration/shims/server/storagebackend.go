//shim:for k8s.io/apiserver/pkg/storage/storagebackend

package storagebackend

import "k8s.io/on-kontiki/harness"

type TransportConfig struct {
	ServerList                       []string
	KeyFile, CertFile, TrustedCAFile string
}

type Config struct {
	Prefix    string
	Transport TransportConfig
	Store     *harness.Store
}

// StartStore returns the configuration of a new store.
func StartStore() *Config {
	store := harness.NewStore()
	return &Config{harness.Prefix, TransportConfig{ServerList: []string{store.URL()}}, store}
}
