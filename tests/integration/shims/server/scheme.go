//shim:for k8s.io/kubernetes/cmd/kube-apiserver/app/testing

package testing

// Tests encode objects with the scheme that upstream's server fills.
import (
	_ "k8s.io/kubernetes/pkg/apis/core/install"
	_ "k8s.io/kubernetes/pkg/apis/rbac/install"
)
