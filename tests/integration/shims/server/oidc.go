//shim:for k8s.io/apiserver/plugin/pkg/authenticator/token/oidc

package oidc

// Each server starts with metrics of its own.
func ResetMetrics() {}
