// Answers the cases of src/devices/oracle.rs with the allocator of Kubernetes, one line of JSON for each.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"

	core "k8s.io/api/core/v1"
	resource "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/cel/environment"
	"k8s.io/dynamic-resource-allocation/cel"
	"k8s.io/dynamic-resource-allocation/structured"
)

// The features that are on by default.
var (
	features = structured.Features{
		AdminAccess:             true,
		ConsumableCapacity:      true,
		DeviceBindingAndStatus:  true,
		DeviceTaints:            true,
		FractionalCapacityRange: true,
		PartitionableDevices:    true,
		PrioritizedList:         true,
	}
	language = cel.Features{EnableConsumableCapacity: true}
	programs = cel.NewCache(100, language)
)

type question struct {
	Selector string
	Node     *core.Node
	Classes  []*resource.DeviceClass
	Slices   []*resource.ResourceSlice
	Claims   []*resource.ResourceClaim
	Held     []resource.DeviceRequestAllocationResult
}

func (q question) List() ([]*resource.DeviceClass, error) {
	return q.Classes, nil
}

func (q question) Get(name string) (*resource.DeviceClass, error) {
	for _, class := range q.Classes {
		if class.Name == name {
			return class, nil
		}
	}
	return nil, errors.New("no such class")
}

func (q question) state() structured.AllocatedState {
	state := structured.AllocatedState{
		AllocatedDevices:         sets.New[structured.DeviceID](),
		AllocatedSharedDeviceIDs: sets.New[structured.SharedDeviceID](),
		AggregatedCapacity:       structured.NewConsumedCapacityCollection(),
	}
	for _, held := range q.Held {
		id := structured.MakeDeviceID(held.Driver, held.Pool, held.Device)
		switch {
		case held.AdminAccess != nil:
		case held.ShareID == nil:
			state.AllocatedDevices.Insert(id)
		default:
			state.AllocatedSharedDeviceIDs.Insert(structured.MakeSharedDeviceID(id, held.ShareID))
			state.AggregatedCapacity.Insert(structured.NewDeviceConsumedCapacity(id, held.ConsumedCapacity))
		}
	}
	return state
}

func (q question) answer() any {
	if q.Selector != "" {
		strict := environment.NewExpressions
		compiled := cel.GetCompiler(language).CompileCELExpression(q.Selector, cel.Options{EnvType: &strict})
		if compiled.Error != nil {
			return "invalid"
		}
		if compiled.MaxCost > resource.CELSelectorExpressionMaxCost {
			return "costly"
		}
	}

	allocator, err := structured.NewAllocator(context.Background(), features, q.state(), q, q.Slices, programs)
	if err != nil {
		log.Fatal(err)
	}
	allocations, err := allocator.Allocate(context.Background(), q.Node, q.Claims)
	switch {
	case errors.Is(err, structured.ErrFailedAllocationOnNode):
		return "invalid-pool"
	case err != nil:
		return "error"
	case allocations == nil:
		return "none"
	}

	for _, allocation := range allocations {
		for _, result := range allocation.Devices.Results {
			if result.ShareID != nil {
				*result.ShareID = "share"
			}
		}
	}
	return allocations
}

func main() {
	input := json.NewDecoder(os.Stdin)
	output := json.NewEncoder(os.Stdout)
	for {
		var next question
		if err := input.Decode(&next); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		if err := output.Encode(next.answer()); err != nil {
			log.Fatal(err)
		}
	}
}
