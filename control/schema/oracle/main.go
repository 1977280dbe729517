// Records how upstream's server-side apply and strategic merge patch answer, so that tests can compare without Go.
//
//	cd control/schema/oracle && go run .
//
// rewrites apply.jsonl, protobuf.jsonl and strategic.jsonl. cases.yaml has the hand-picked cases; the others are generated from
// manifests.yaml with a fixed seed.
package main

import (
	"bufio"
	_ "embed"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"strings"

	"sigs.k8s.io/yaml"
)

//go:embed cases.yaml
var casesText []byte

//go:embed manifests.yaml
var manifestsText string

type object = map[string]any

// Case is a sequence of writes to one object.
type Case struct {
	Name  string `json:"name"`
	Steps []Step `json:"steps"`
}

// Step is one write. In cases.yaml, `patch` is a JSON merge patch of the live object.
type Step struct {
	Manager     string `json:"manager"`
	Subresource string `json:"subresource,omitempty"`
	Force       bool   `json:"force,omitempty"`
	Apply       object `json:"apply,omitempty"`
	Update      object `json:"update,omitempty"`
	Patch       object `json:"patch,omitempty"`

	// The answer: the new object, or a Status.
	Result object `json:"result,omitempty"`
	Error  any    `json:"error,omitempty"`
}

func main() {
	var cases []Case
	must(0, yaml.UnmarshalStrict(casesText, &cases))
	var manifests []object
	for _, document := range strings.Split(manifestsText, "\n---\n") {
		var manifest object
		must(0, yaml.Unmarshal([]byte(document), &manifest))
		manifests = append(manifests, manifest)
	}
	random := rand.New(rand.NewSource(1))
	for i := range 12 * len(manifests) {
		manifest := manifests[i%len(manifests)]
		cases = append(cases, generate(random, fmt.Sprintf("generated %d: %s", i, manifest["kind"]), manifest))
	}

	apply := create("apply.jsonl")
	for _, c := range cases {
		run(&c)
		apply(c)
	}
	recordProtobuf()
	strategic := create("strategic.jsonl")
	for i := range 30 * len(manifests) {
		if c := generatePatch(random, manifests[i%len(manifests)]); c != nil {
			strategic(c)
		}
	}
}

// create returns a function that writes one JSON document a line.
func create(name string) func(any) {
	file := must(os.Create(name))
	return func(value any) {
		out := bufio.NewWriter(file)
		encoder := json.NewEncoder(out)
		encoder.SetEscapeHTML(false)
		must(0, encoder.Encode(value))
		must(0, out.Flush())
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
