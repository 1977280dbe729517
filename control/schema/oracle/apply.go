package main

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/kube-openapi/pkg/validation/spec"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
)

// The schema of the custom resource Gadget.
//
//go:embed gadget.json
var gadget []byte

const kubernetes = "k8s.io/kubernetes@v1.37.2"

var types = typeConverter()

// typeConverter reads the types from the OpenAPI documents of Kubernetes, as its API server does.
func typeConverter() managedfields.TypeConverter {
	var module struct{ Dir string }
	must(0, json.Unmarshal(must(exec.Command("go", "mod", "download", "-json", kubernetes).Output()), &module))
	schemas := map[string]*spec.Schema{}
	for _, path := range must(filepath.Glob(module.Dir + "/api/openapi-spec/v3/*__v*_openapi.json")) {
		var document struct {
			Components struct {
				Schemas map[string]*spec.Schema `json:"schemas"`
			} `json:"components"`
		}
		must(0, json.Unmarshal(must(os.ReadFile(path)), &document))
		for name, schema := range document.Components.Schemas {
			schemas[name] = schema
		}
	}
	schemas["Gadget"] = custom(gadget)
	return must(managedfields.NewTypeConverter(schemas, false))
}

// custom adds to the schema of a custom resource what each object has, as the API server does.
func custom(text []byte) *spec.Schema {
	schema := &spec.Schema{}
	must(0, json.Unmarshal(text, schema))
	metadata := spec.RefSchema("#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")
	schema.SetProperty("apiVersion", *spec.StringProperty())
	schema.SetProperty("kind", *spec.StringProperty())
	schema.SetProperty("metadata", *metadata)
	schema.AddExtension("x-kubernetes-group-version-kind", []any{object{
		"group": "example.com", "version": "v1", "kind": "Gadget",
	}})
	return schema
}

// converter keeps built-in objects as Go structs of their own version, and custom resources as they are.
type converter struct{}

func (converter) Convert(in, out, context any) error { return errors.New("not used") }
func (converter) ConvertFieldLabel(schema.GroupVersionKind, string, string) (string, string, error) {
	return "", "", errors.New("not used")
}
func (converter) ConvertToVersion(in runtime.Object, _ runtime.GroupVersioner) (runtime.Object, error) {
	kinds, _, err := scheme.Scheme.ObjectKinds(in)
	if err != nil {
		return in, nil
	}
	if from, ok := in.(*unstructured.Unstructured); ok {
		if !scheme.Scheme.Recognizes(kinds[0]) {
			return in, nil
		}
		to := must(scheme.Scheme.New(kinds[0]))
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(from.Object, to); err != nil {
			return nil, err
		}
		in = to
	}
	in = in.DeepCopyObject()
	in.GetObjectKind().SetGroupVersionKind(kinds[0])
	return in, nil
}

type creater struct{}

func (creater) New(kind schema.GroupVersionKind) (runtime.Object, error) {
	if scheme.Scheme.Recognizes(kind) {
		return scheme.Scheme.New(kind)
	}
	empty := &unstructured.Unstructured{Object: object{}}
	empty.SetGroupVersionKind(kind)
	return empty, nil
}

type defaulter struct{}

func (defaulter) Default(runtime.Object) {}

// resets are the fields that a request cannot change.
func resets(version, subresource string) map[fieldpath.APIVersion]fieldpath.Filter {
	set := fieldpath.NewSet(fieldpath.MakePathOrDie("status"))
	if subresource == "status" {
		set = fieldpath.NewSet(fieldpath.MakePathOrDie("metadata"), fieldpath.MakePathOrDie("spec"))
	}
	return fieldpath.NewExcludeFilterSetMap(map[fieldpath.APIVersion]*fieldpath.Set{fieldpath.APIVersion(version): set})
}

// run executes the steps and records the answers. The time of step 3 is 2020-01-01T00:00:03Z.
func run(c *Case) {
	var live runtime.Object
	for i := range c.Steps {
		step := &c.Steps[i]
		if step.Patch != nil {
			step.Update = mergePatch(toJSON(live), step.Patch).(object)
			step.Patch = nil
		}
		given := &unstructured.Unstructured{Object: withIntegers(step.Apply)}
		if step.Update != nil {
			given.Object = withIntegers(step.Update)
		}
		kind := given.GroupVersionKind()
		types := types
		if !scheme.Scheme.Recognizes(kind) && kind.Kind != "Gadget" {
			types = managedfields.NewDeducedTypeConverter()
		}
		manager := must(managedfields.NewDefaultFieldManager(types, converter{}, defaulter{}, creater{}, kind,
			kind.GroupVersion(), step.Subresource, resets(kind.GroupVersion().String(), step.Subresource)))
		from := live
		if from == nil {
			from = must(creater{}.New(kind))
		}
		var answer runtime.Object
		var err error
		if step.Update != nil {
			updated := must(converter{}.ConvertToVersion(given, nil))
			step.Update = toJSON(updated)
			if managers := given.GetManagedFields(); managers != nil && len(managers) == 0 {
				step.Update["metadata"].(object)["managedFields"] = []any{}
			}
			answer = manager.UpdateNoErrors(from, updated, step.Manager)
		} else {
			answer, err = manager.Apply(from, given.DeepCopy(), step.Manager, step.Force)
		}
		if err != nil {
			step.Error = status(err)
			continue
		}
		live = must(converter{}.ConvertToVersion(answer, nil))
		accessor := must(meta.Accessor(live))
		accessor.SetUID("uid")
		entries := accessor.GetManagedFields()
		for at := range entries {
			if entries[at].Time != nil && entries[at].Time.Year() != 2020 {
				entries[at].Time = &metav1.Time{Time: time.Date(2020, 1, 1, 0, 0, i, 0, time.UTC)}
			}
		}
		accessor.SetManagedFields(entries)
		step.Result = toJSON(live)
	}
}

func status(err error) any {
	var known apierrors.APIStatus
	if errors.As(err, &known) {
		status := known.Status()
		if status.Details != nil {
			// The order of managers is random.
			slices.SortStableFunc(status.Details.Causes, func(a, b metav1.StatusCause) int { return strings.Compare(a.Message, b.Message) })
		}
		return status
	}
	// As the API server answers errors without a status.
	return object{"message": err.Error(), "code": 500}
}

func toJSON(from runtime.Object) object {
	if from == nil {
		panic(fmt.Errorf("no live object"))
	}
	var to object
	must(0, json.Unmarshal(must(json.Marshal(from)), &to))
	return to
}

// withIntegers turns 1.0 into 1, as the API server decodes it.
func withIntegers(from object) object {
	var to object
	must(0, json.Unmarshal(must(json.Marshal(from)), &to))
	return to
}

func mergePatch(value, patch any) any {
	changes, ok := patch.(object)
	if !ok {
		return patch
	}
	fields, ok := value.(object)
	if !ok {
		fields = object{}
	}
	for name, change := range changes {
		if change == nil {
			delete(fields, name)
		} else {
			fields[name] = mergePatch(fields[name], change)
		}
	}
	return fields
}
