//shim:for k8s.io/kubernetes/cmd/kube-controller-manager/app/testing

package testing

import (
	"context"

	"k8s.io/on-kontiki/harness"
)

type TestServer struct{ TearDownFn func() }

func StartTestServerOrDie(_ harness.T, ctx context.Context, flags []string) *TestServer {
	name := harness.ParseFlags(flags)["--controllers"]
	// Only this one has the same name in Kontiki.
	if name != "ephemeral-volume-controller" {
		name = "*"
	}

	ctx, cancel := context.WithCancel(ctx)
	go harness.NewController(name, nil).Run(ctx)
	return &TestServer{cancel}
}
