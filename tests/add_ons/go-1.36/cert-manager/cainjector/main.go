// cert-manager's CA injector, which gives the API server the CA of the webhook. Its own main package is
// a module that is not published.
package main

import (
	"context"
	"log"

	"github.com/cert-manager/cert-manager/pkg/controller/cainjector"
	"github.com/cert-manager/cert-manager/pkg/logs"
	ctrl "sigs.k8s.io/controller-runtime"
)

func main() {
	ctx := context.Background()
	ctrl.SetLogger(logs.Log)
	config := ctrl.GetConfigOrDie()
	// The injector takes the name of its field manager from this.
	config.UserAgent = "cert-manager-cainjector/test"
	manager, err := ctrl.NewManager(config, ctrl.Options{})
	if err != nil {
		log.Fatal(err)
	}

	targets := map[string]bool{
		cainjector.MutatingWebhookConfigurationName:   true,
		cainjector.ValidatingWebhookConfigurationName: true,
	}
	options := cainjector.SetupOptions{EnabledReconcilersFor: targets}
	if err := cainjector.RegisterAllInjectors(ctx, manager, options); err != nil {
		log.Fatal(err)
	}
	log.Fatal(manager.Start(ctx))
}
