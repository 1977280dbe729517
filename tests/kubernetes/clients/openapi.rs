//! Compares the schemas in our OpenAPI documents with those that Kubernetes' repository has.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::*;

/// We require less of Events, and bytes are no list.
const HARMLESS: [&str; 3] = [
    r#"core.v1.Event/required: ["involvedObject"], "#,
    "events.v1.Event/required: null, ",
    "APIServiceSpec/properties/caBundle/x-kubernetes-list-type: null, ",
];

/// Removes what no parser decides by, and what has several spellings.
fn normalize(schema: &Value) -> Value {
    let mut schema = schema.as_object().unwrap().clone();
    // Server-side apply has never enforced unions.
    for key in [
        "description",
        "x-kubernetes-group-version-kind",
        "x-kubernetes-unions",
    ] {
        schema.remove(key);
    }

    // Go's generator gives each field that is no pointer its zero value, which says nothing.
    if schema
        .get("default")
        .is_some_and(|it| [json!(""), json!(0), json!({}), json!(false)].contains(it))
    {
        schema.remove("default");
    }
    if let Some(reference) = schema.remove("allOf") {
        schema.insert("$ref".to_owned(), reference[0]["$ref"].clone());
    }
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.sort_by_key(Value::to_string);
    }

    for inner in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(inner) {
            *inner = normalize(inner);
        }
    }
    if let Some(Value::Object(fields)) = schema.get_mut("properties") {
        fields
            .values_mut()
            .for_each(|field| *field = normalize(field));
    }
    schema.into()
}

fn compare(path: &str, ours: &Value, theirs: &Value, differences: &mut BTreeSet<String>) {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            for key in a.keys().chain(b.keys().filter(|key| !a.contains_key(*key))) {
                compare(
                    &format!("{path}/{key}"),
                    &ours[key],
                    &theirs[key],
                    differences,
                );
            }
        }
        _ if ours == theirs => {}
        _ => drop(differences.insert(format!("{path}: {ours}, upstream {theirs}"))),
    }
}

#[test]
fn the_schemas_are_upstreams_field_by_field() {
    let mut dev = Dev::start(1, 0);
    let upstream = fs::read_to_string(clients().join("openapi")).unwrap();
    let get = |path: &str| -> Value {
        serde_json::from_str(&dev.kubectl().run(&["get", "--raw", path])).unwrap()
    };

    let mut documents = vec![(
        "/openapi/v2".to_owned(),
        "swagger.json".to_owned(),
        "/definitions",
    )];
    for path in get("/openapi/v3")["paths"].as_object().unwrap().keys() {
        let file = format!("v3/{}_openapi.json", path.replace('/', "__"));
        if !path.contains("metrics.k8s.io") {
            documents.push((format!("/openapi/v3/{path}"), file, "/components/schemas"));
        }
    }

    let (mut differences, mut compared) = (BTreeSet::new(), 0);
    for (path, file, schemas) in documents {
        let theirs = fs::read(Path::new(&upstream).join(file)).unwrap();
        let theirs: Value = serde_json::from_slice(&theirs).unwrap();

        for (name, ours) in get(&path).pointer(schemas).unwrap().as_object().unwrap() {
            // Each of our v3 documents has `Status` and `DeleteOptions`.
            let Some(theirs) = theirs.pointer(schemas).unwrap().get(name) else {
                assert!(name.contains(".meta.v1."), "{name} is not upstream's");
                continue;
            };
            let name = format!("{} {name}", &path[..11]);
            compare(
                &name,
                &normalize(ours),
                &normalize(theirs),
                &mut differences,
            );
            compared += 1;
        }
    }

    assert!(compared > 1000, "{compared}");
    differences.retain(|line| !HARMLESS.iter().any(|known| line.contains(known)));
    assert!(
        differences.is_empty(),
        "{}",
        Vec::from_iter(differences).join("\n")
    );
    dev.stop();
}
