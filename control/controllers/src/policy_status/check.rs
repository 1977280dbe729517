//! Compiles the validations of a policy with the real types of `object`, `oldObject` and `params`.

use std::sync::{Arc, LazyLock};

use k8s_openapi::api::admissionregistration::v1::{
    ExpressionWarning, ValidatingAdmissionPolicySpec,
};
use kontiki_schema::Gvk;
use kontiki_schema::cel::{CompileError, Place, Program, Type};
use kontiki_schema::status::truncated;
use kontiki_schema::structural::Schema;
use serde_json::{Map, Value, json};

use crate::limits;

const TOO_LARGE: &str =
    "this and all later expressions were not checked: the policy or its warnings are too large\n";

/// One warning for each expression that does not compile for some of the `kinds`. Without a schema,
/// `params` is `dyn`.
pub(crate) fn warnings(
    spec: &ValidatingAdmissionPolicySpec,
    kinds: &[(Gvk, Schema)],
    params: Option<&Schema>,
) -> Vec<ExpressionWarning> {
    let mut work = Work::default();
    let scopes: Vec<_> = kinds
        .iter()
        .map(|(gvk, object)| (gvk, scope(spec, object, params, &mut work)))
        .collect();

    let mut warnings = Vec::new();
    let mut size = 0;
    for (field_ref, expression) in expressions(spec) {
        if work.is_spent() || size > limits::TYPE_WARNINGS_SIZE_MAX {
            warnings.push(ExpressionWarning {
                field_ref,
                warning: TOO_LARGE.to_owned(),
            });
            break;
        }

        let failures = scopes.iter().filter_map(|(gvk, scope)| {
            let Gvk {
                group,
                version,
                kind,
            } = gvk;
            let error = work.compile(expression, scope).err()?.to_string();
            let error = truncated(&error, limits::TYPE_WARNING_SIZE_MAX);
            Some(format!("{group}/{version}, Kind={kind}: {error}\n"))
        });
        let warning = failures.collect::<Vec<_>>().join("\n");
        if !warning.is_empty() {
            size += warning.len();
            warnings.push(ExpressionWarning { field_ref, warning });
        }
    }
    warnings
}

/// The expressions that upstream checks, with their paths.
fn expressions(spec: &ValidatingAdmissionPolicySpec) -> impl Iterator<Item = (String, &str)> {
    spec.validations
        .iter()
        .flatten()
        .enumerate()
        .flat_map(|(index, validation)| {
            let message = validation.message_expression.as_deref().unwrap_or_default();
            let both = [
                ("expression", validation.expression.as_str()),
                ("messageExpression", message),
            ];
            let present = both.into_iter().filter(|(_, text)| !text.is_empty());
            present.map(move |(field, text)| (format!("spec.validations[{index}].{field}"), text))
        })
}

type Scope<'s> = Vec<(&'static str, Type<'s>)>;

/// The bytes compiled so far.
#[derive(Default)]
struct Work(usize);

impl Work {
    fn is_spent(&self) -> bool {
        self.0 > limits::TYPE_CHECKED_SIZE_MAX
    }

    fn compile<'s>(
        &mut self,
        expression: &str,
        scope: &Scope<'s>,
    ) -> Result<Type<'s>, CompileError> {
        self.0 += expression.len();
        Program::compile(expression, scope, Place::Validation).map(|compiled| compiled.result)
    }
}

fn scope<'s>(
    spec: &ValidatingAdmissionPolicySpec,
    object: &'s Schema,
    params: Option<&'s Schema>,
    work: &mut Work,
) -> Scope<'s> {
    // Not as a resource, whose metadata would only have names: OpenAPI describes all of it.
    let type_of = |schema: &'s Schema| Type::of(schema, false).unwrap_or(Type::Dyn);
    let mut scope = vec![
        ("variables", Type::Variables(Arc::new([]))),
        ("object", type_of(object)),
        ("oldObject", type_of(object)),
        ("request", type_of(&REQUEST)),
        ("namespaceObject", type_of(&NAMESPACE)),
        ("authorizer", Type::AUTHORIZER),
    ];
    if spec.param_kind.is_some() {
        scope.push(("params", params.map_or(Type::Dyn, type_of)));
    }

    let mut variables = Vec::new();
    for variable in spec.variables.iter().flatten() {
        if work.is_spent() {
            break;
        }
        // As upstream, a mistake in a variable is not reported.
        let type_ = work
            .compile(&variable.expression, &scope)
            .map_or(Type::Dyn, |type_| of_variable(&type_));
        variables.push((variable.name.clone(), type_));
        // The next line copies all variables so far, which is work too.
        work.0 += variables.len();
        scope[0].1 = Type::Variables(variables.as_slice().into());
    }
    scope
}

/// Upstream forgets the fields of an object in a variable, and the types of its own libraries.
fn of_variable<'s>(type_: &Type<'s>) -> Type<'s> {
    match type_ {
        Type::List(item) => Type::List(Arc::new(of_variable(item))),
        Type::Map(entry) => Type::Map(Arc::new((of_variable(&entry.0), of_variable(&entry.1)))),
        Type::Object(_)
        | Type::Variables(_)
        | Type::Optional(_)
        | Type::Kubernetes(_)
        | Type::Type => Type::Dyn,
        scalar => scalar.clone(),
    }
}

/// An object with the fields `strings`, and `others` that have their own schema.
fn object(strings: &str, others: &[(&str, &Value)]) -> Value {
    let strings = strings
        .split_whitespace()
        .map(|name| (name.to_owned(), json!({"type": "string"})));
    let others = others
        .iter()
        .map(|(name, schema)| ((*name).to_owned(), Value::clone(schema)));
    json!({"type": "object", "properties": strings.chain(others).collect::<Map<_, _>>()})
}

fn list(item: &Value) -> Value {
    json!({"type": "array", "items": item})
}

fn map(value: &Value) -> Value {
    json!({"type": "object", "additionalProperties": value})
}

/// The part of an AdmissionRequest that upstream declares.
static REQUEST: LazyLock<Schema> = LazyLock::new(|| {
    let kind = object("group version kind", &[]);
    let resource = object("group version resource", &[]);
    let strings = list(&json!({"type": "string"}));
    let others = [
        ("kind", &kind),
        ("requestKind", &kind),
        ("resource", &resource),
        ("requestResource", &resource),
        (
            "userInfo",
            &object(
                "username uid",
                &[("groups", &strings), ("extra", &map(&strings))],
            ),
        ),
        ("dryRun", &json!({"type": "boolean"})),
        ("options", &json!({"x-kubernetes-int-or-string": true})),
    ];
    let request = object(
        "subResource requestSubResource name namespace operation",
        &others,
    );
    Schema::parse(&request).expect("it has no references")
});

/// The part of a Namespace that upstream declares.
static NAMESPACE: LazyLock<Schema> = LazyLock::new(|| {
    let string = json!({"type": "string"});
    let integer = json!({"type": "integer"});
    let time = json!({"type": "string", "format": "date-time"});
    let metadata = [
        ("labels", &map(&string)),
        ("annotations", &map(&string)),
        ("creationTimestamp", &time),
        ("deletionTimestamp", &time),
        ("deletionGracePeriodSeconds", &integer),
        ("generation", &integer),
        ("finalizers", &list(&string)),
    ];
    let condition = object(
        "type status reason message",
        &[("lastTransitionTime", &time)],
    );
    let parts = [
        (
            "metadata",
            &object("name generateName namespace UID resourceVersion", &metadata),
        ),
        ("spec", &object("", &[("finalizers", &list(&string))])),
        (
            "status",
            &object("phase", &[("conditions", &list(&condition))]),
        ),
    ];
    Schema::parse(&object("", &parts)).expect("it has no references")
});
