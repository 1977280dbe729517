//shim:for k8s.io/kubernetes/pkg/controller/garbagecollector

package garbagecollector

import (
	"bytes"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/on-kontiki/harness"
)

type GarbageCollector struct{ *harness.Controller }

func NewGarbageCollector(arguments ...any) (*GarbageCollector, error) {
	return &GarbageCollector{harness.NewController("generic-garbage-collector", arguments)}, nil
}

func DefaultIgnoredResources() any { return nil }

// GraphHasUID answers from the API: an object is known while it exists, or is named as an owner.
func (c *GarbageCollector) GraphHasUID(uid types.UID) bool {
	harness.Unchecked("the graph in the garbage collector's process")

	for _, path := range []string{"/api/v1/pods", "/api/v1/replicationcontrollers", "/api/v1/configmaps"} {
		if list, _ := c.Server.Get(path); bytes.Contains(list, []byte(uid)) {
			return true
		}
	}
	return false
}

// IsSynced lets a test go on with its scene.
func (*GarbageCollector) IsSynced(any) bool {
	harness.Unchecked("the caches in the garbage collector's process")
	return true
}
