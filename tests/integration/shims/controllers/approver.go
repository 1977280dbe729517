//shim:for k8s.io/kubernetes/pkg/controller/certificates/approver

package approver

import "k8s.io/on-kontiki/harness"

func NewCSRApprovingController(arguments ...any) *harness.Controller {
	return harness.NewController("certificate-controller", arguments)
}
