// Answers the cases of cases.yaml with the code of the Kubernetes API server.
//
//	cd control/schema/oracle/structural && go run . cases.yaml > answers.json
//
// The Rust tests replay the answers, so they need neither Go nor Kubernetes.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"sort"

	"github.com/google/cel-go/common/types/ref"
	"google.golang.org/protobuf/types/known/structpb"
	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions"
	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/install"
	v1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	definitions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/validation"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel"
	structuralmodel "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel/model"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/defaulting"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/listtype"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/objectmeta"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/pruning"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/validation"
	"k8s.io/apimachinery/pkg/runtime"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/validation/field"
	celconfig "k8s.io/apiserver/pkg/apis/cel"
	"k8s.io/apiserver/pkg/cel/common"
	"k8s.io/apiserver/pkg/cel/environment"
	"sigs.k8s.io/yaml"
)

type cases struct {
	Schemas     map[string]v1.JSONSchemaProps
	Objects     []object
	Definitions []definition
	Costs       []cost
	Expressions []string
}

// The cost of each rule is estimated for a value of the schema.
type cost struct {
	Schema v1.JSONSchemaProps
	Rules  []string
}

// An object is decoded and validated, and also as an update of Old if that is given.
type object struct {
	Name, Schema string
	Object, Old  map[string]interface{}
}

// A definition is the base definition with merged changes.
type definition struct {
	Name        string
	Change, Old map[string]interface{}
}

type answer struct {
	Name    string                 `json:"name"`
	Unknown []string               `json:"unknown,omitempty"`
	Object  map[string]interface{} `json:"object,omitempty"`
	Errors  []string               `json:"errors,omitempty"`
	Value   interface{}            `json:"value"`
}

func main() {
	text, err := os.ReadFile(os.Args[1])
	check(err)
	var c cases
	check(yaml.Unmarshal(text, &c))
	answers := map[string][]answer{}
	schemas := map[string]prepared{}
	for _, o := range c.Objects {
		s, known := schemas[o.Schema]
		if !known {
			s = prepare(c.Schemas[o.Schema])
			schemas[o.Schema] = s
		}
		answers["objects"] = append(answers["objects"], answerObject(o, s))
	}
	for _, d := range c.Definitions {
		answers["definitions"] = append(answers["definitions"], answerDefinition(d))
	}
	for _, k := range c.Costs {
		answers["costs"] = append(answers["costs"], answerCosts(k)...)
	}
	for _, e := range c.Expressions {
		answers["expressions"] = append(answers["expressions"], answerExpression(e))
	}
	out := json.NewEncoder(os.Stdout)
	out.SetEscapeHTML(false)
	out.SetIndent("", " ")
	check(out.Encode(answers))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// normalized has int64 and float64 numbers, as the API server's decoder returns them.
func normalized(in map[string]interface{}) map[string]interface{} {
	if in == nil {
		return nil
	}
	text, err := json.Marshal(in)
	check(err)
	var out map[string]interface{}
	check(utiljson.Unmarshal(text, &out))
	return out
}

// prepared is what the API server computes once for a schema.
type prepared struct {
	structural *schema.Structural
	validator  validation.SchemaValidator
	rules      *cel.Validator
}

func prepare(props v1.JSONSchemaProps) prepared {
	internal := &apiextensions.JSONSchemaProps{}
	check(v1.Convert_v1_JSONSchemaProps_To_apiextensions_JSONSchemaProps(&props, internal, nil))
	s, err := schema.NewStructural(internal)
	check(err)
	validator, _, err := validation.NewSchemaValidator(internal)
	check(err)
	return prepared{s, validator, cel.NewValidator(s, true, celconfig.PerCallLimit)}
}

func answerObject(o object, p prepared) answer {
	s, validator, celValidator := p.structural, p.validator, p.rules
	a := answer{Name: o.Name}
	x, old := normalized(o.Object), normalized(o.Old)

	pruned := pruning.PruneWithOptions(x, s, true, schema.UnknownFieldPathOptions{TrackUnknownFieldPaths: true})
	a.Unknown = append(a.Unknown, pruned...)
	defaulting.PruneNonNullableNullsWithoutDefaults(x, s)
	ferr, unknown := objectmeta.CoerceWithOptions(nil, x, s, false, objectmeta.CoerceOptions{ReturnUnknownFieldPaths: true})
	if ferr != nil {
		a.Errors = []string{ferr.Error()}
		return a
	}
	a.Unknown = append(a.Unknown, unknown...)
	defaulting.Default(x, s)
	a.Object = x

	var errs field.ErrorList
	if old == nil {
		errs = append(errs, validation.ValidateCustomResource(nil, x, validator)...)
		errs = append(errs, objectmeta.Validate(context.Background(), nil, x, s, false)...)
		errs = append(errs, listtype.ValidateListSetsAndMaps(nil, s, x)...)
		if celValidator != nil && !isBlocked(&errs) {
			found, _ := celValidator.Validate(context.Background(), nil, s, x, nil, celconfig.RuntimeCELCostBudget)
			errs = append(errs, found...)
		}
	} else {
		correlated := common.NewCorrelatedObject(x, old, &structuralmodel.Structural{Structural: s})
		errs = append(errs, validation.ValidateCustomResourceUpdate(nil, x, old, validator, validation.WithRatcheting(correlated))...)
		errs = append(errs, objectmeta.Validate(context.Background(), nil, x, s, false)...)
		if len(listtype.ValidateListSetsAndMaps(nil, s, old)) == 0 {
			errs = append(errs, listtype.ValidateListSetsAndMaps(nil, s, x)...)
		}
		if celValidator != nil && !isBlocked(&errs) {
			found, _ := celValidator.Validate(context.Background(), nil, s, x, old, celconfig.RuntimeCELCostBudget, cel.WithRatcheting(correlated))
			errs = append(errs, found...)
		}
	}
	a.Errors = texts(errs)
	return a
}

// isBlocked says whether errors keep the API server from evaluating rules.
func isBlocked(errs *field.ErrorList) bool {
	for _, e := range *errs {
		switch e.Type {
		case field.ErrorTypeNotSupported, field.ErrorTypeRequired, field.ErrorTypeTooLong, field.ErrorTypeTooMany, field.ErrorTypeTypeInvalid:
			*errs = append(*errs, field.Invalid(nil, nil, "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation"))
			return true
		}
	}
	return false
}

func texts(errs field.ErrorList) []string {
	var out []string
	for _, e := range errs {
		// Whole definitions in Go's form help nobody, so ours leaves them out.
		switch e.BadValue.(type) {
		case []apiextensions.CustomResourceDefinitionVersion, apiextensions.JSONSchemaProps:
			e.BadValue = field.OmitValueType{}
		}
		out = append(out, e.Error())
	}
	sort.Strings(out)
	return out
}

const base = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: crontabs, kind: CronTab}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {replicas: {type: integer}}}}}
`

func merged(change map[string]interface{}) *apiextensions.CustomResourceDefinition {
	scheme := runtime.NewScheme()
	install.Install(scheme)
	var raw map[string]interface{}
	check(yaml.Unmarshal([]byte(base), &raw))
	merge(raw, change)
	text, err := json.Marshal(raw)
	check(err)
	versioned := &v1.CustomResourceDefinition{}
	decoder := json.NewDecoder(bytes.NewReader(text))
	check(decoder.Decode(versioned))
	scheme.Default(versioned)
	internal := &apiextensions.CustomResourceDefinition{}
	check(scheme.Convert(versioned, internal, nil))
	return internal
}

func merge(into, change map[string]interface{}) {
	for k, v := range change {
		inner, isMap := v.(map[string]interface{})
		existing, wasMap := into[k].(map[string]interface{})
		switch {
		case isMap && wasMap:
			merge(existing, inner)
		case v == nil:
			delete(into, k)
		default:
			into[k] = v
		}
	}
}

func answerDefinition(d definition) answer {
	internal := merged(d.Change)
	if d.Old == nil {
		return answer{Name: d.Name, Errors: texts(definitions.ValidateCustomResourceDefinition(context.Background(), internal))}
	}
	old := merged(d.Old)
	old.ResourceVersion = "1"
	internal.ResourceVersion = "1"
	return answer{Name: d.Name, Errors: texts(definitions.ValidateCustomResourceDefinitionUpdate(context.Background(), internal, old))}
}

func answerCosts(k cost) []answer {
	for _, rule := range k.Rules {
		k.Schema.XValidations = append(k.Schema.XValidations, v1.ValidationRule{Rule: rule})
	}
	s := prepare(k.Schema).structural
	env := environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion())
	declared := structuralmodel.SchemaDeclType(s, s.XEmbeddedResource)
	results, err := cel.Compile(s, declared, celconfig.PerCallLimit, env, cel.StoredExpressionsEnvLoader())
	check(err)
	var answers []answer
	for i, result := range results {
		if result.Error != nil {
			panic(result.Error)
		}
		answers = append(answers, answer{Name: k.Rules[i], Value: result.MaxCost})
	}
	return answers
}

func answerExpression(e string) answer {
	env := environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion()).StoredExpressionsEnv()
	ast, issues := env.Compile(e)
	if issues != nil {
		return answer{Name: e, Errors: []string{issues.String()}}
	}
	program, err := env.Program(ast)
	if err != nil {
		return answer{Name: e, Errors: []string{err.Error()}}
	}
	value, _, err := program.Eval(map[string]interface{}{})
	if err != nil {
		return answer{Name: e, Errors: []string{err.Error()}}
	}
	return answer{Name: e, Value: shown(value)}
}

// shown is the JSON form of a value, if it has one.
func shown(value ref.Val) interface{} {
	if value.Value() == nil {
		return nil
	}
	native, err := value.ConvertToNative(reflect.TypeFor[*structpb.Value]())
	if err != nil {
		return fmt.Sprint(value.Value())
	}
	return native.(*structpb.Value).AsInterface()
}
