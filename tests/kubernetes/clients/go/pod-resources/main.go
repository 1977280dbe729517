// Prints what the pod resources API tells about the node and about the pod default/p. It dials as exporters do.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	api "k8s.io/kubelet/pkg/apis/podresources/v1"
)

func main() {
	dial := func(_ context.Context, path string) (net.Conn, error) { return net.Dial("unix", path) }
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	client := api.NewPodResourcesListerClient(must(grpc.NewClient("passthrough:///"+os.Args[1], grpc.WithContextDialer(dial), plain)))
	ctx := context.Background()

	fmt.Println("allocatable", ids(must(client.GetAllocatableResources(ctx, &api.AllocatableResourcesRequest{})).Devices))
	for _, pod := range must(client.List(ctx, &api.ListPodResourcesRequest{})).PodResources {
		show("list", pod)
	}
	show("get", must(client.Get(ctx, &api.GetPodResourcesRequest{PodNamespace: "default", PodName: "p"})).PodResources)

	_, err := client.Get(ctx, &api.GetPodResourcesRequest{PodNamespace: "other", PodName: "p"})
	fmt.Println(err)
}

func show(method string, pod *api.PodResources) {
	for _, container := range pod.Containers {
		fmt.Println(method, pod.Namespace, pod.Name, container.Name, ids(container.Devices))
	}
}

func ids(devices []*api.ContainerDevices) (all []string) {
	for _, entry := range devices {
		for _, id := range entry.DeviceIds {
			all = append(all, entry.ResourceName+"="+id)
		}
	}
	return all
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
