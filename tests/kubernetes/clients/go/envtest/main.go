// What an operator's suite does with envtest, on the programs in KUBEBUILDER_ASSETS: a CRD, a
// webhook, a manager with a reconciler, and a user of its own. It prints a line for each step.
//
// With the argument "start", it only prints the seconds from Start to the first answer.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/go-logr/logr"
	registration "k8s.io/api/admissionregistration/v1"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

const group = "example.test"

var ctx = context.Background()

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func pointer[T any](value T) *T { return &value }

func named(name string) meta.ObjectMeta { return meta.ObjectMeta{Namespace: "default", Name: name} }

func eventually(condition func() bool) {
	check(wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, time.Minute, true,
		func(context.Context) (bool, error) { return condition(), nil }))
}

func widget(name string) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": group + "/v1", "kind": "Widget",
		"metadata": map[string]any{"namespace": "default", "name": name},
	}}
}

func environment() *envtest.Environment {
	definition := &extensions.CustomResourceDefinition{
		ObjectMeta: meta.ObjectMeta{Name: "widgets." + group},
		Spec: extensions.CustomResourceDefinitionSpec{
			Group: group, Scope: extensions.NamespaceScoped,
			Names: extensions.CustomResourceDefinitionNames{Plural: "widgets", Kind: "Widget"},
			Versions: []extensions.CustomResourceDefinitionVersion{{
				Name: "v1", Served: true, Storage: true,
				Schema: &extensions.CustomResourceValidation{OpenAPIV3Schema: &extensions.JSONSchemaProps{Type: "object"}},
			}},
		},
	}
	hook := &registration.ValidatingWebhookConfiguration{
		ObjectMeta: meta.ObjectMeta{Name: "widgets"},
		Webhooks: []registration.ValidatingWebhook{{
			Name: "widgets." + group, AdmissionReviewVersions: []string{"v1"},
			SideEffects:  pointer(registration.SideEffectClassNone),
			ClientConfig: registration.WebhookClientConfig{Service: &registration.ServiceReference{Path: pointer("/validate")}},
			Rules: []registration.RuleWithOperations{{
				Operations: []registration.OperationType{registration.Create},
				Rule:       registration.Rule{APIGroups: []string{group}, APIVersions: []string{"v1"}, Resources: []string{"widgets"}},
			}},
		}},
	}
	return &envtest.Environment{
		CRDs:                  []*extensions.CustomResourceDefinition{definition},
		WebhookInstallOptions: envtest.WebhookInstallOptions{ValidatingWebhooks: []*registration.ValidatingWebhookConfiguration{hook}},
	}
}

// manage runs the webhook, and a reconciler that gives each Widget a ConfigMap.
func manage(ctx context.Context, config *rest.Config, serving envtest.WebhookInstallOptions) {
	server := webhook.NewServer(webhook.Options{Host: serving.LocalServingHost, Port: serving.LocalServingPort, CertDir: serving.LocalServingCertDir})
	manager := must(ctrl.NewManager(config, ctrl.Options{WebhookServer: server, Metrics: metrics.Options{BindAddress: "0"}}))

	validate := func(_ context.Context, request admission.Request) admission.Response {
		return admission.ValidationResponse(request.Name != "bad", "not this one")
	}
	manager.GetWebhookServer().Register("/validate", &webhook.Admission{Handler: admission.HandlerFunc(validate)})
	check(ctrl.NewControllerManagedBy(manager).For(widget("")).Complete(reconcile.Func(
		func(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
			err := manager.GetClient().Create(ctx, &core.ConfigMap{ObjectMeta: named(request.Name)})
			return ctrl.Result{}, client.IgnoreAlreadyExists(err)
		})))

	go func() { check(manager.Start(ctx)) }()
	eventually(func() bool { return server.StartedChecker()(nil) == nil })
}

func main() {
	ctrl.SetLogger(logr.Discard())
	if len(os.Args) > 1 && os.Args[1] == "start" {
		timeStart()
		return
	}

	env := environment()
	config := must(env.Start())
	defer func() { fmt.Println("stopped:", env.Stop()) }()
	managing, stop := context.WithCancel(ctx)
	defer stop()
	manage(managing, config, env.WebhookInstallOptions)
	admin := must(client.New(config, client.Options{}))

	spec := core.PodSpec{ServiceAccountName: "missing", Containers: []core.Container{{Name: "main", Image: "none"}}}
	labels := map[string]string{"app": "web"}
	check(admin.Create(ctx, &apps.Deployment{ObjectMeta: named("web"), Spec: apps.DeploymentSpec{
		Selector: &meta.LabelSelector{MatchLabels: labels},
		Template: core.PodTemplateSpec{ObjectMeta: meta.ObjectMeta{Labels: labels}, Spec: spec},
	}}))
	pod := &core.Pod{ObjectMeta: named("alone"), Spec: spec}
	fmt.Println("pod without an account:", admin.Create(ctx, pod), "volumes:", len(pod.Spec.Volumes))

	// A new webhook takes a moment.
	eventually(func() bool { return errors.IsForbidden(admin.Create(ctx, widget("bad"), client.DryRunAll)) })
	fmt.Println(admin.Create(ctx, widget("bad")))
	check(admin.Create(ctx, widget("good")))
	eventually(func() bool {
		return admin.Get(ctx, client.ObjectKey{Namespace: "default", Name: "good"}, &core.ConfigMap{}) == nil
	})

	user := must(env.AddUser(envtest.User{Name: "ann"}, nil))
	fmt.Println(must(client.New(user.Config(), client.Options{})).List(ctx, &core.PodList{}))

	sets, services, maps := &apps.ReplicaSetList{}, &core.ServiceList{}, &core.ConfigMapList{}
	check(admin.List(ctx, sets))
	check(admin.List(ctx, services))
	check(admin.List(ctx, maps, client.InNamespace("default")))
	fmt.Println("ReplicaSets:", len(sets.Items), "Services:", len(services.Items), "ConfigMaps:", len(maps.Items))
}

func timeStart() {
	env, begun := &envtest.Environment{}, time.Now()
	config := must(env.Start())
	defer func() { check(env.Stop()) }()

	check(must(client.New(config, client.Options{})).List(ctx, &core.NamespaceList{}))
	fmt.Println(time.Since(begun).Seconds())
}
