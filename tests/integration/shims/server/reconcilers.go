//shim:for k8s.io/kubernetes/pkg/controlplane/reconcilers

package reconcilers

type Type = string
