//shim:for k8s.io/kubernetes/pkg/controller/tainteviction

package tainteviction

import "k8s.io/on-kontiki/harness"

func New(arguments ...any) (*harness.Controller, error) {
	return harness.NewController("taint-eviction-controller", arguments), nil
}
