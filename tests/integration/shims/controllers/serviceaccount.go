//shim:for k8s.io/kubernetes/pkg/controller/serviceaccount

package serviceaccount

import "k8s.io/on-kontiki/harness"

func NewServiceAccountsController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("service-account-controller", arguments), nil
}

func NewTokensController(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("serviceaccount-token-controller", arguments), nil
}

type TokensControllerOptions struct{ TokenGenerator any }

func DefaultServiceAccountsControllerOptions() any { return nil }
