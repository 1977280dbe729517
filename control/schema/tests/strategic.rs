//! Strategic merge patch answers as Kubernetes does. `control/schema/oracle` recorded its answers
//! in `strategic.jsonl`.

use kontiki_schema::Gvk;
use kontiki_schema::patch::strategic;
use serde_json::{Map, Value};

const RECORDED: &str = include_str!("../oracle/strategic.jsonl");

#[test]
fn answers_are_those_of_kubernetes() {
    assert!(RECORDED.lines().next().is_some(), "no answers are recorded");
    for line in RECORDED.lines() {
        let Value::Object(mut case) = serde_json::from_str(line).unwrap() else {
            panic!("a case is an object")
        };
        let mut take = |name: &str| case.shift_remove(name).unwrap();
        let (original, patch, expected) = (take("original"), take("patch"), take("result"));
        let text = |name: &str| original[name].as_str().unwrap().to_owned();
        let gvk = Gvk::from_api_version(&text("apiVersion"), &text("kind"));
        let answer = strategic(&original, &patch, &gvk).unwrap();
        assert_eq!(
            without_null(&answer),
            without_null(&expected),
            "{original}\n{patch}"
        );
    }
}

/// An object drops `null` when it is decoded.
fn without_null(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            fields
                .map(|(name, value)| (name.clone(), without_null(value)))
                .collect::<Map<_, _>>()
                .into()
        }
        Value::Array(items) => items.iter().map(without_null).collect(),
        scalar => scalar.clone(),
    }
}
