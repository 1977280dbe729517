//shim:for k8s.io/kubernetes/test/integration/defaulttolerationseconds

package defaulttolerationseconds

import "k8s.io/apiserver/pkg/admission"

// Kontiki's own plugin is the one to test.
func newHandlerForTest() (admission.Interface, error) { return nil, nil }
