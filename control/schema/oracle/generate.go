package main

import (
	"bytes"
	"math/rand"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	"k8s.io/client-go/kubernetes/scheme"
)

// Fields that identify objects and list items; without them, most cases would only be errors.
var kept = []string{
	"apiVersion", "kind", "metadata", "name", "type", "containerPort", "port", "mountPath", "ip", "uid", "topologyKey", "key",
}

// generate makes a case of five to ten writes by three managers, each with some of the manifest's fields.
func generate(random *rand.Rand, name string, manifest object) Case {
	c := Case{Name: name}
	live := false
	for range 5 + random.Intn(6) {
		step := Step{Manager: []string{"a", "b", "kubectl"}[random.Intn(3)], Force: random.Intn(3) == 0}
		some := vary(random, manifest, 0.3+random.Float64()*0.7).(object)
		switch {
		case !live:
			step.Force = false
			step.Update = some
			live = true
		case random.Intn(3) == 0:
			step.Force = false
			step.Update = some
		default:
			step.Apply = some
		}
		c.Steps = append(c.Steps, step)
	}
	if random.Intn(2) == 0 {
		// Created by an apply.
		c.Steps[0].Apply, c.Steps[0].Update = c.Steps[0].Update, nil
	}
	return c
}

// vary copies a value without some of its fields and items, and changes some scalars.
func vary(random *rand.Rand, value any, share float64) any {
	switch value := value.(type) {
	case object:
		copied := object{}
		names := []string{}
		for name := range value {
			names = append(names, name)
		}
		slices.Sort(names)
		for _, name := range names {
			if slices.Contains(kept, name) && name != "metadata" {
				copied[name] = value[name]
			} else if name == "metadata" || random.Float64() < share {
				copied[name] = vary(random, value[name], share)
			}
		}
		return copied
	case []any:
		copied := []any{}
		for _, item := range value {
			if random.Float64() < share {
				copied = append(copied, vary(random, item, share))
			}
		}
		if random.Intn(4) == 0 {
			random.Shuffle(len(copied), func(i, j int) { copied[i], copied[j] = copied[j], copied[i] })
		}
		return copied
	case float64:
		if random.Intn(3) == 0 {
			return value + 1
		}
	case int64:
		if random.Intn(3) == 0 {
			return value + 1
		}
	case string:
		if random.Intn(4) == 0 && value != "" && value[0] >= 'a' && value[0] <= 'z' {
			return value + "x"
		}
	}
	return value
}

// PatchCase is a strategic merge patch.
type PatchCase struct {
	Original object `json:"original"`
	Patch    object `json:"patch"`
	Result   object `json:"result"`
}

// generatePatch makes the patch between two variants of a manifest, and applies it to a third. Nil for custom resources,
// and if upstream refuses it.
func generatePatch(random *rand.Rand, manifest object) *PatchCase {
	kind := (&unstructured.Unstructured{Object: manifest}).GroupVersionKind()
	if !scheme.Scheme.Recognizes(kind) {
		return nil
	}
	variant := func() []byte {
		some := &unstructured.Unstructured{Object: vary(random, manifest, 0.8).(object)}
		return must(json.Marshal(must(converter{}.ConvertToVersion(some, nil))))
	}
	type_ := must(scheme.Scheme.New(kind))
	before, after, original := variant(), variant(), variant()
	if random.Intn(2) == 0 {
		original = before
	}
	patch, err := strategicpatch.CreateTwoWayMergePatch(before, after, type_)
	if err != nil {
		return nil
	}
	result, err := strategicpatch.StrategicMergePatch(original, patch, type_)
	// Upstream leaves directives in new list items. The API server decodes the result, and drops them or keeps an item that
	// the patch wanted to delete.
	if err != nil || bytes.Contains(result, []byte(`"$`)) {
		return nil
	}
	c := &PatchCase{}
	must(0, json.Unmarshal(original, &c.Original))
	must(0, json.Unmarshal(patch, &c.Patch))
	must(0, json.Unmarshal(result, &c.Result))
	return c
}
