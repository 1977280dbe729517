// What programs do with client-go, against the cluster of the kubeconfig in the first argument. Panics at the first surprise.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	applycore "k8s.io/client-go/applyconfigurations/core/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/pager"
	"k8s.io/client-go/tools/remotecommand"
)

const namespace = "default"

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	config := must(clientcmd.BuildConfigFromFlags("", os.Args[1]))
	config.QPS = -1
	clients := must(kubernetes.NewForConfig(config))
	expect(len(must(clients.Discovery().ServerPreferredResources())) > 15, "discovery lists all groups")
	lists(ctx, config, clients)
	conflicts(ctx, clients)
	pod(ctx, config, clients)
	fmt.Println("finished")
}

func lists(ctx context.Context, config *rest.Config, clients *kubernetes.Clientset) {
	secrets, all := clients.CoreV1().Secrets(namespace), metav1.ListOptions{}
	secret := corev1.Secret{ObjectMeta: metav1.ObjectMeta{GenerateName: "s-"}, Data: map[string][]byte{"k": make([]byte, 20_000)}}
	for range 10 {
		must(secrets.Create(ctx, &secret, metav1.CreateOptions{}))
	}

	pages := pager.New(func(ctx context.Context, page metav1.ListOptions) (runtime.Object, error) {
		return secrets.List(ctx, page)
	})
	count := 0
	check(pages.EachListItem(ctx, metav1.ListOptions{Limit: 3}, func(runtime.Object) error { count++; return nil }))
	expect(count == 10, "pages add up")

	protobuf := rest.CopyConfig(config)
	protobuf.AcceptContentTypes, protobuf.ContentType = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf
	binary := must(kubernetes.NewForConfig(protobuf)).CoreV1().Secrets(namespace)
	expect(bytes.Equal(must(binary.List(ctx, all)).Items[9].Data["k"], secret.Data["k"]), "protobuf has the data")
	watch := must(binary.Watch(ctx, all))
	expect(bytes.Equal((<-watch.ResultChan()).Object.(*corev1.Secret).Data["k"], secret.Data["k"]), "so has its watch")
	watch.Stop()

	names := must(metadata.NewForConfig(config)).Resource(corev1.SchemeGroupVersion.WithResource("secrets"))
	expect(len(must(names.Namespace(namespace).List(ctx, all)).Items) == 10, "metadata lists everything")

	response := must(must(rest.HTTPClientFor(config)).Get(config.Host + "/api/v1/secrets"))
	expect(response.Uncompressed, "a large list is sent with gzip")
	check(response.Body.Close())

	check(secrets.DeleteCollection(ctx, metav1.DeleteOptions{}, all))
	expect(len(must(secrets.List(ctx, all)).Items) == 0, "the collection is deleted")
}

func conflicts(ctx context.Context, clients *kubernetes.Clientset) {
	maps := clients.CoreV1().ConfigMaps(namespace)
	apply := func(manager string, force bool) (*corev1.ConfigMap, error) {
		wanted := applycore.ConfigMap("shared", namespace).WithData(map[string]string{"owner": manager})
		return maps.Apply(ctx, wanted, metav1.ApplyOptions{FieldManager: manager, Force: force})
	}
	stale := must(apply("first", false))
	_, err := apply("second", false)
	expect(errors.HasStatusCause(err, metav1.CauseTypeFieldManagerConflict), "two managers conflict")
	owned := must(applycore.ExtractConfigMap(must(apply("second", true)), "second"))
	expect(owned.Data["owner"] == "second", "force takes the field over")
	_, err = maps.Update(ctx, stale, metav1.UpdateOptions{})
	expect(errors.IsConflict(err), "a stale update conflicts")
}

func pod(ctx context.Context, config *rest.Config, clients *kubernetes.Clientset) {
	factory := informers.NewSharedInformerFactory(clients, 0)
	cached, pods := factory.Core().V1().Pods().Lister().Pods(namespace), clients.CoreV1().Pods(namespace)
	factory.Start(ctx.Done())
	factory.WaitForCacheSync(ctx.Done())
	until := func(done func(*corev1.Pod, error) bool) {
		poll := func(context.Context) (bool, error) { return done(cached.Get("shell")), nil }
		check(wait.PollUntilContextCancel(ctx, 10*time.Millisecond, true, poll))
	}

	name := metav1.ObjectMeta{Name: "shell"}
	container := corev1.Container{Name: "c", Image: "busybox", ImagePullPolicy: corev1.PullNever, Command: []string{"sleep", "999"}}
	spec := corev1.PodSpec{Containers: []corev1.Container{container}, TerminationGracePeriodSeconds: new(int64)}
	must(pods.Create(ctx, &corev1.Pod{ObjectMeta: name, Spec: spec}, metav1.CreateOptions{}))
	until(func(pod *corev1.Pod, err error) bool { return err == nil && pod.Status.Phase == corev1.PodRunning })

	options := corev1.PodExecOptions{Command: []string{"cat"}, Stdin: true, Stdout: true}
	url := clients.CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name("shell").SubResource("exec").
		VersionedParams(&options, scheme.ParameterCodec).URL()
	for _, executor := range []remotecommand.Executor{
		must(remotecommand.NewSPDYExecutor(config, "POST", url)),
		must(remotecommand.NewWebSocketExecutor(config, "GET", url.String())),
	} {
		var output bytes.Buffer
		check(executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdin: strings.NewReader("hi"), Stdout: &output}))
		expect(output.String() == "hi", "exec echoes its input")
	}

	check(pods.EvictV1(ctx, &policyv1.Eviction{ObjectMeta: name}))
	until(func(_ *corev1.Pod, err error) bool { return errors.IsNotFound(err) })
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func expect(holds bool, claim string) {
	if !holds {
		panic("not true: " + claim)
	}
}
