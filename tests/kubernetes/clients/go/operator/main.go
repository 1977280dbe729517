// An operator as controller-runtime users write them. Each Site gets a ConfigMap, and a webhook defaults and validates Sites.
package main

import (
	"context"
	"encoding/json"
	"log"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	applycore "k8s.io/client-go/applyconfigurations/core/v1"
	applymeta "k8s.io/client-go/applyconfigurations/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

const finalizer = "example.com/cleanup"

func main() {
	ctrl.SetLogger(zap.New())
	options := ctrl.Options{LeaderElection: true, LeaderElectionID: "sites", HealthProbeBindAddress: ":8081"}
	manager, err := ctrl.NewManager(ctrl.GetConfigOrDie(), options)
	must(err)
	manager.GetWebhookServer().Register("/admit", &admission.Webhook{Handler: admission.HandlerFunc(admit)})
	must(manager.AddReadyzCheck("webhook", manager.GetWebhookServer().StartedChecker()))
	must(ctrl.NewControllerManagedBy(manager).For(newSite()).Owns(&corev1.ConfigMap{}).Complete(sites{manager.GetClient()}))
	must(manager.Start(ctrl.SetupSignalHandler()))
}

type sites struct{ client.Client }

func (s sites) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	site := newSite()
	if err := s.Get(ctx, request.NamespacedName, site); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	if site.GetDeletionTimestamp() != nil {
		controllerutil.RemoveFinalizer(site, finalizer)
		return ctrl.Result{}, s.Update(ctx, site)
	}
	if controllerutil.AddFinalizer(site, finalizer) {
		return ctrl.Result{}, s.Update(ctx, site)
	}
	owner := applymeta.OwnerReference().WithAPIVersion(site.GetAPIVersion()).WithKind(site.GetKind()).
		WithName(site.GetName()).WithUID(site.GetUID()).WithController(true)
	page := applycore.ConfigMap(request.Name, request.Namespace).WithOwnerReferences(owner).
		WithData(map[string]string{"title": title(site)})
	if err := s.Apply(ctx, page, client.FieldOwner("sites"), client.ForceOwnership); err != nil {
		return ctrl.Result{}, err
	}
	site.Object["status"] = map[string]any{"observedGeneration": site.GetGeneration()}
	return ctrl.Result{}, s.Status().Update(ctx, site)
}

func admit(_ context.Context, request admission.Request) admission.Response {
	site := newSite()
	must(json.Unmarshal(request.Object.Raw, site))
	switch title(site) {
	case "rude":
		return admission.Denied("be polite")
	case "":
		must(unstructured.SetNestedField(site.Object, "by "+request.UserInfo.Username, "spec", "title"))
	}
	defaulted, err := json.Marshal(site)
	must(err)
	return admission.PatchResponseFromRaw(request.Object.Raw, defaulted)
}

func newSite() *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{"apiVersion": "example.com/v1", "kind": "Site"}}
}

func title(site *unstructured.Unstructured) string {
	title, _, _ := unstructured.NestedString(site.Object, "spec", "title")
	return title
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
