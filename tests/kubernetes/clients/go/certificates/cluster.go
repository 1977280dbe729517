package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	admission "k8s.io/api/admissionregistration/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

const namespace = "default"

var ctx = context.Background()

type cluster struct{ *kubernetes.Clientset }

func connect(kubeconfig string) cluster {
	config := must(clientcmd.BuildConfigFromFlags("", kubeconfig))
	config.QPS = -1
	return cluster{must(kubernetes.NewForConfig(config))}
}

func (c cluster) webhooks(servers []server) {
	labels := func(i int) map[string]string { return map[string]string{"sample": fmt.Sprint(i)} }

	configuration := &admission.ValidatingWebhookConfiguration{ObjectMeta: meta.ObjectMeta{Name: "samples"}}
	for i, s := range servers {
		configuration.Webhooks = append(configuration.Webhooks, admission.ValidatingWebhook{
			Name:           fmt.Sprintf("w%d.example.org", i),
			ClientConfig:   admission.WebhookClientConfig{URL: new(s.url()), CABundle: s.roots},
			ObjectSelector: &meta.LabelSelector{MatchLabels: labels(i)},
			Rules: []admission.RuleWithOperations{{
				Operations: []admission.OperationType{admission.Create},
				Rule:       admission.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{"configmaps"}},
			}},
			SideEffects:             new(admission.SideEffectClassNone),
			AdmissionReviewVersions: []string{"v1"},
			TimeoutSeconds:          new(int32(30)),
		})
	}
	configurations := c.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	must(configurations.Create(ctx, configuration, meta.CreateOptions{}))
	// A list waits until the cache has the change.
	must(configurations.List(ctx, meta.ListOptions{}))

	for i, s := range servers {
		object := &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Name: "a", Labels: labels(i)}}
		_, err := c.CoreV1().ConfigMaps(namespace).Create(ctx, object, meta.CreateOptions{DryRun: []string{meta.DryRunAll}})
		compare("webhook", s.sample, s.verdict, err)
	}
	check(configurations.Delete(ctx, "samples", meta.DeleteOptions{}))
}

// Where nothing is verified, only the leaf matters.
func isAboutLeaf(s sample) bool { return strings.HasPrefix(s.name, "leaf ") }

func (c cluster) probes(servers []server) {
	pod := &core.Pod{ObjectMeta: meta.ObjectMeta{Name: "probed"}, Spec: core.PodSpec{HostNetwork: true}}
	probed := map[string]sample{}
	for i, s := range servers {
		if !isAboutLeaf(s.sample) {
			continue
		}
		name := fmt.Sprint("c", i)
		request := &core.HTTPGetAction{Scheme: core.URISchemeHTTPS, Host: "127.0.0.1", Port: intstr.FromInt(s.port)}
		probe := &core.Probe{ProbeHandler: core.ProbeHandler{HTTPGet: request}, PeriodSeconds: 1, TimeoutSeconds: 10}
		container := core.Container{Name: name, Image: "busybox", Command: []string{"sleep", "999"}, ReadinessProbe: probe}
		pod.Spec.Containers, probed[name] = append(pod.Spec.Containers, container), s.sample
	}
	pods := c.CoreV1().Pods(namespace)
	check(await(func() error { _, err := pods.Create(ctx, pod, meta.CreateOptions{}); return err }))

	ready := map[string]bool{}
	_ = await(func() error {
		for _, status := range must(pods.Get(ctx, pod.Name, meta.GetOptions{})).Status.ContainerStatuses {
			if status.Ready {
				ready[status.Name] = true
			}
		}
		return unless(len(ready) == len(probed), "not ready")
	})
	for name, s := range sorted(probed) {
		compare("probe", s, nil, unless(ready[name], "not ready"))
	}
	check(pods.Delete(ctx, pod.Name, meta.DeleteOptions{GracePeriodSeconds: new(int64(0))}))
}

func (c cluster) ingresses(samples []sample, address string) {
	served := map[string]sample{}
	for i, s := range samples {
		if !isAboutLeaf(s) {
			continue
		}
		name := fmt.Sprint("s", i)
		data := map[string][]byte{core.TLSCertKey: s.chain, core.TLSPrivateKeyKey: s.key}
		secret := &core.Secret{ObjectMeta: meta.ObjectMeta{Name: name}, Type: core.SecretTypeTLS, Data: data}
		must(c.CoreV1().Secrets(namespace).Create(ctx, secret, meta.CreateOptions{}))

		ingress := &networking.Ingress{ObjectMeta: secret.ObjectMeta, Spec: networking.IngressSpec{
			TLS:   []networking.IngressTLS{{Hosts: []string{name + ".test"}, SecretName: name}},
			Rules: []networking.IngressRule{{Host: name + ".test"}},
		}}
		must(c.NetworkingV1().Ingresses(namespace).Create(ctx, ingress, meta.CreateOptions{}))
		served[name] = s
	}

	for name, s := range sorted(served) {
		var warning error
		err := await(func() error {
			about := meta.ListOptions{FieldSelector: "reason=InvalidCertificate,involvedObject.name=" + name}
			for _, event := range must(c.CoreV1().Events(namespace).List(ctx, about)).Items {
				warning = errors.New(event.Message)
				return nil
			}
			return presents(address, name+".test", s)
		})
		compare("Ingress", s, nil, errors.Join(err, warning))
	}
}

func (c cluster) aggregated(servers []server) {
	const path = "/apis/apiregistration.k8s.io/v1/apiservices"
	type object = map[string]any
	group := func(i int) string { return fmt.Sprintf("g%d.example.org", i) }

	service := &core.Service{ObjectMeta: meta.ObjectMeta{Name: "aggregated"}}
	service.Spec = core.ServiceSpec{Type: core.ServiceTypeExternalName, ExternalName: "127.0.0.1"}
	must(c.CoreV1().Services(namespace).Create(ctx, service, meta.CreateOptions{}))

	for i, s := range servers {
		name := "v1." + group(i)
		body := must(json.Marshal(object{
			"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": object{"name": name},
			"spec": object{
				"group": group(i), "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "caBundle": s.roots,
				"service": object{"namespace": namespace, "name": service.Name, "port": s.port},
			},
		}))
		must(c.RESTClient().Post().AbsPath(path).SetHeader("Content-Type", "application/json").Body(body).DoRaw(ctx))

		var verdict error
		check(await(func() error {
			var found struct {
				Status struct{ Conditions []meta.Condition }
			}
			check(json.Unmarshal(must(c.RESTClient().Get().AbsPath(path, name).DoRaw(ctx)), &found))
			for _, available := range found.Status.Conditions {
				verdict = unless(available.Status == meta.ConditionTrue, available.Message)
				// A check may also time out, and is then repeated.
				return unless(verdict == nil || strings.Contains(available.Message, "certificate"), available.Message)
			}
			return errors.New("not checked")
		}))
		compare("aggregated API", s.sample, s.verdict, verdict)
		must(c.RESTClient().Delete().AbsPath(path, name).DoRaw(ctx))
	}
}

func unless(holds bool, why string) error {
	if holds {
		return nil
	}
	return errors.New(why)
}
