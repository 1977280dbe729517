//shim:for k8s.io/kubernetes/test/integration/auth

package auth

import (
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/kubernetes/test/integration/framework"
)

// Upstream builds a second RBAC authorizer on the server's storage. Kontiki's own is the one to test.
func newRBACAuthorizer(...any) (authorizer.Authorizer, func()) {
	return framework.LeftToKontiki, func() {}
}
