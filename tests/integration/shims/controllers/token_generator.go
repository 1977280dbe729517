//shim:for k8s.io/kubernetes/pkg/serviceaccount

package serviceaccount

// Kontiki signs tokens with its own key.
func JWTTokenGenerator(...any) (any, error) { return nil, nil }
