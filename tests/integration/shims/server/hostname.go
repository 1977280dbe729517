//shim:for k8s.io/apiserver/pkg/server

package server

func SetHostnameFuncForTests(string) {}
