//! Compares with the answers of Kubernetes' own code, which `control/schema/oracle/structural`
//! recorded.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::*;

const CASES: &str = include_str!("../../oracle/structural/cases.yaml");
const ANSWERS: &str = include_str!("../../oracle/structural/answers.json");

/// The questions, in the order of their answers.
#[derive(Deserialize)]
struct Cases {
    schemas: HashMap<String, Value>,
    objects: Vec<ObjectCase>,
    costs: Vec<CostCase>,
    definitions: Vec<DefinitionCase>,
}

#[derive(Deserialize)]
struct ObjectCase {
    name: String,
    /// One of [`Cases::schemas`].
    schema: String,
    #[serde(default)]
    object: Value,
    old: Option<Value>,
}

#[derive(Deserialize)]
struct CostCase {
    schema: Value,
    rules: Vec<String>,
}

/// The definitions are given as changes to a valid one.
#[derive(Deserialize)]
struct DefinitionCase {
    name: String,
    #[serde(default)]
    change: Value,
    old: Option<Value>,
}

/// What Kubernetes answered to a case.
#[derive(Debug, Deserialize)]
struct Answer {
    name: String,
    #[serde(default)]
    unknown: Vec<String>,
    #[serde(default)]
    object: Value,
    #[serde(default)]
    errors: Vec<String>,
    value: Value,
}

fn cases() -> Cases {
    let cases = crate::strict::plain_yaml(CASES.as_bytes()).unwrap();
    serde_json::from_value(cases).unwrap()
}

fn answers(kind: &str) -> Vec<Answer> {
    let mut answers: HashMap<String, Vec<Answer>> = serde_json::from_str(ANSWERS).unwrap();
    answers.remove(kind).unwrap()
}

fn sorted(errors: &[FieldError]) -> Vec<String> {
    let mut texts: Vec<String> = errors.iter().map(FieldError::to_string).collect();
    texts.sort_unstable();
    texts
}

/// Collects differences, so that one run shows them all.
#[derive(Default)]
struct Differences(String);

impl Differences {
    fn compare<T: PartialEq + std::fmt::Debug>(
        &mut self,
        name: &str,
        what: &str,
        ours: &T,
        theirs: &T,
    ) {
        if ours != theirs {
            self.0.push_str(&format!(
                "\n{name}, {what}:\n  ours   {ours:#?}\n  theirs {theirs:#?}\n"
            ));
        }
    }

    fn finish(self) {
        assert!(self.0.is_empty(), "{}", self.0);
    }
}

fn answered<'a, C>(cases: &'a [C], section: &str) -> impl Iterator<Item = (&'a C, Answer)> {
    let answers = answers(section);
    assert!(
        !cases.is_empty() && cases.len() == answers.len(),
        "record the answers of {section} again"
    );
    cases.iter().zip(answers)
}

#[test]
fn objects_are_treated_as_in_kubernetes() {
    let cases = cases();
    let mut differences = Differences::default();
    for (case, answer) in answered(&cases.objects, "objects") {
        let name = &answer.name;
        assert_eq!(case.name, *name);
        let schema = Schema::parse(&cases.schemas[&case.schema]).unwrap();
        let mut object = case.object.clone();
        let unknown = match decode(&mut object, &schema, Origin::Request) {
            Ok(unknown) => unknown,
            Err(error) => {
                differences.compare(name, "error", &vec![error], &answer.errors);
                continue;
            }
        };
        apply_defaults(&mut object, &schema);

        let expected: Vec<String> = answer
            .unknown
            .iter()
            .map(|path| format!("unknown field \"{path}\""))
            .collect();
        differences.compare(name, "unknown fields", &unknown, &expected);
        // The record leaves out empty objects.
        if answer.object != Value::Null {
            differences.compare(name, "object", &object, &answer.object);
        }

        let old = case.old.as_ref();
        let errors = validate_object(&object, &schema, &Rules::compile(&schema), old);
        differences.compare(name, "errors", &sorted(&errors), &answer.errors);
    }
    differences.finish();
}

#[test]
fn rules_cost_what_kubernetes_estimates() {
    let cases = cases();
    let mut differences = Differences::default();
    let mut answers = answers("costs").into_iter();
    for case in &cases.costs {
        let schema = Schema::parse(&case.schema).unwrap();
        for text in &case.rules {
            let answer = answers.next().unwrap();
            assert_eq!(*text, answer.name);
            let rule = schema::Rule {
                rule: answer.name.clone(),
                ..schema::Rule::default()
            };
            let compiled = rules::CompiledRule::new(&rule, &schema, schema.is_embedded_resource);
            let error = compiled.error().map(ToString::to_string);
            differences.compare(&answer.name, "errors", &error, &None);
            differences.compare(
                &answer.name,
                "cost",
                &Some(compiled.cost),
                &answer.value.as_u64(),
            );
        }
    }
    differences.finish();
}

fn merge(into: &mut Map<String, Value>, change: &Value) {
    for (name, value) in change.as_object().into_iter().flatten() {
        match (into.get_mut(name), value) {
            (Some(Value::Object(into)), Value::Object(_)) => merge(into, value),
            _ => _ = into.insert(name.clone(), value.clone()),
        }
    }
}

fn definition(change: &Value) -> Value {
    let mut definition = json!({
        "metadata": {"name": "crontabs.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object",
                "properties": {"spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}}},
            }}}],
        },
    });
    merge(definition.as_object_mut().unwrap(), change);
    default_definition(&mut definition);
    definition
}

#[test]
fn definitions_are_treated_as_in_kubernetes() {
    let cases = cases();
    let mut differences = Differences::default();
    for (case, answer) in answered(&cases.definitions, "definitions") {
        assert_eq!(case.name, answer.name);
        let old = case.old.as_ref().map(definition);
        let errors = validate_definition(&definition(&case.change), old.as_ref());
        differences.compare(&answer.name, "errors", &sorted(&errors), &answer.errors);
    }
    differences.finish();
}
