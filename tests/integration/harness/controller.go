package harness

import (
	"context"
	"net/url"
	"reflect"
	"slices"
	"syscall"
)

// A Controller stands for one of upstream's. Kontiki's runs in a second server on the same store.
type Controller struct {
	Server *Server
	Flags  []string
}

// NewController takes the name of Kontiki's controller, and the arguments of upstream's constructor.
func NewController(name string, arguments []any) *Controller {
	var host string
	for _, argument := range arguments {
		// Tests read from the informers that upstream's constructor registers.
		call(argument, "Informer")

		// Parallel tests have a server each, which only their clientsets tell apart.
		if address, isClient := call(argument, "CoreV1", "RESTClient", "Get", "URL").(*url.URL); isClient {
			host = address.Host
		}
	}
	return &Controller{Server: ServerAt(host), Flags: []string{"--controllers=" + name}}
}

// call follows a chain of methods, and returns nil if one is missing.
func call(receiver any, methods ...string) any {
	for _, name := range methods {
		if receiver == nil {
			return nil
		}
		method := reflect.ValueOf(receiver).MethodByName(name)
		if !method.IsValid() {
			return nil
		}
		receiver = method.Call(nil)[0].Interface()
	}
	return receiver
}

// Run returns when the context or the test's server ends.
func (c *Controller) Run(ctx context.Context, _ ...any) {
	c.Server.startingControllers.RLock()
	second := spawnServer(slices.Concat(c.Server.flags, c.Flags))
	defer second.process.stop(syscall.SIGKILL)

	// A short test may end first, and take its store with it.
	check(second.process.await(func() bool { return second.process.hasStartedControllers.Load() || ctx.Err() != nil }))
	c.Server.startingControllers.RUnlock()

	select {
	case <-ctx.Done():
	case <-c.Server.process.exited:
	case <-second.process.exited:
		panic("SHIM: the controller has ended")
	}
}

// Sync does nothing, because Kontiki's controllers follow discovery while they run.
func (*Controller) Sync(...any) {}
