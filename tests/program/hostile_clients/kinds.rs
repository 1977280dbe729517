//! Malformed objects of every kind that can be created, derived from the schemas that the server
//! publishes.

use http::StatusCode;
use serde_json::{Value, json};

use super::api::Client;

/// Fields that are tried of each kind.
const FIELDS_PER_KIND: usize = 4;
const DEPTH_MAX: usize = 5;

/// A step from an object to one of its fields.
#[derive(Clone, Copy)]
struct Step<'a> {
    name: &'a str,
    is_list: bool,
}

/// Posts values of the wrong type and unknown fields. Each must be refused with the path of the
/// field.
pub async fn refusals_name_the_field(client: &Client) {
    let get = async |path: &str| client.send("GET", path, "", Vec::new()).await.json();
    let mut tried = 0;
    for root in get("/openapi/v3").await["paths"]
        .as_object()
        .unwrap()
        .keys()
    {
        let (resources, document) = (
            get(&format!("/{root}")).await,
            get(&format!("/openapi/v3/{root}")).await,
        );
        let schemas = &document["components"]["schemas"];
        for resource in resources["resources"].as_array().unwrap() {
            let name = resource["name"].as_str().unwrap();
            if name.contains('/')
                || !resource["verbs"]
                    .as_array()
                    .unwrap()
                    .contains(&json!("create"))
            {
                continue;
            }
            let scope = if resource["namespaced"] == true {
                "namespaces/default/"
            } else {
                ""
            };
            let path = format!("/{root}/{scope}{name}?fieldValidation=Strict");
            for (body, expected) in malformed(schemas, schema_of(schemas, root, &resource["kind"]))
            {
                let answer = client
                    .send("POST", &path, "application/json", body.to_string())
                    .await;
                let message = answer.json()["message"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned();
                let is_named =
                    answer.code == StatusCode::BAD_REQUEST && message.contains(&expected);
                assert!(is_named, "{path} {body}: {} {message}", answer.code);
            }
            tried += 1;
        }
    }
    assert!(tried > 60, "only {tried} kinds can be created");
}

fn schema_of<'a>(schemas: &'a Value, root: &str, kind: &Value) -> &'a Value {
    let is_wanted = |gvk: &Value| {
        let (group, version) = (
            gvk["group"].as_str().unwrap(),
            gvk["version"].as_str().unwrap(),
        );
        gvk["kind"] == *kind
            && [
                format!("api{group}/{version}"),
                format!("apis/{group}/{version}"),
            ]
            .contains(&root.to_owned())
    };
    let describes = |schema: &&Value| {
        schema["x-kubernetes-group-version-kind"]
            .as_array()
            .is_some_and(|all| all.iter().any(is_wanted))
    };
    schemas
        .as_object()
        .unwrap()
        .values()
        .find(describes)
        .unwrap_or_else(|| panic!("{root} does not describe {kind}"))
}

/// Bodies, each with the text that names its mistake.
fn malformed(schemas: &Value, schema: &Value) -> Vec<(Value, String)> {
    let mut fields = Vec::new();
    scalars(schemas, schema, &[], &mut fields);
    assert!(!fields.is_empty(), "no fields in {schema}");
    let mut bodies = Vec::new();
    for (steps, wrong) in fields
        .iter()
        .rev()
        .step_by(fields.len().div_ceil(FIELDS_PER_KIND))
    {
        let names: Vec<&str> = steps.iter().map(|step| step.name).collect();
        bodies.push((
            nested(steps, wrong.clone()),
            format!(".{} of type", names.join(".")),
        ));
        let parents = &steps[..steps.len() - 1];
        let place: String = parents
            .iter()
            .flat_map(|step| [step.name, if step.is_list { "[0]." } else { "." }])
            .collect();
        bodies.push((
            nested(parents, json!({"nonsense": 1})),
            format!("unknown field \"{place}nonsense\""),
        ));
    }
    bodies
}

/// Collects the paths of strings, integers and booleans, each with a value of another type.
fn scalars<'a>(
    schemas: &'a Value,
    schema: &'a Value,
    parents: &[Step<'a>],
    found: &mut Vec<(Vec<Step<'a>>, Value)>,
) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_list = field["type"] == "array";
        let steps = [parents, &[Step { name, is_list }]].concat();
        let element = if is_list { &field["items"] } else { field };
        let reference = element["$ref"]
            .as_str()
            .or(element["allOf"][0]["$ref"].as_str());
        match (reference, element["type"].as_str()) {
            (Some(reference), _) if steps.len() < DEPTH_MAX => {
                scalars(
                    schemas,
                    &schemas[reference.rsplit('/').next().unwrap()],
                    &steps,
                    found,
                );
            }
            (None, Some("string" | "integer")) => found.push((steps, json!(true))),
            (None, Some("boolean")) => found.push((steps, json!("yes"))),
            _ => {}
        }
    }
}

fn nested(steps: &[Step<'_>], value: Value) -> Value {
    steps
        .iter()
        .rev()
        .fold(value, |inner, Step { name, is_list }| {
            let field = if *is_list { json!([inner]) } else { inner };
            json!({*name: field})
        })
}
