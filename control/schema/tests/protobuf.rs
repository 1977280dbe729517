//! Both protobuf directions agree with Go, for upstream's example of each kind.
//! `control/schema/oracle` collects them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_schema::Gvk;
use kontiki_schema::protobuf::{decode, encode};
use kontiki_schema::types::TypeRef;
use serde_json::Value;

const RECORDED: &str = include_str!("../oracle/protobuf.jsonl");

#[test]
fn examples_of_all_kinds_survive_both_directions() {
    let (mut kinds, mut different) = (0, 0);
    for line in RECORDED.lines() {
        let example: Value = serde_json::from_str(line).unwrap();
        let text = |name: &str| example["json"][name].as_str().unwrap();
        // Discovery documents are not decoded.
        if TypeRef::of_kind(&Gvk::from_api_version(text("apiVersion"), text("kind"))).is_none() {
            continue;
        }
        kinds += 1;
        let bytes = STANDARD
            .decode(example["protobuf"].as_str().unwrap())
            .unwrap();
        let (gvk, decoded) = decode(&bytes).unwrap();
        let encoded = encode(&example["json"], &gvk).unwrap();
        for (what, ours) in [
            ("decoded", decoded),
            ("encoded and decoded", decode(&encoded).unwrap().1),
        ] {
            if ours != example["json"] {
                different += 1;
                println!(
                    "{} {what}: {}",
                    gvk.kind,
                    difference("", &ours, &example["json"])
                );
            }
        }
    }

    assert!(kinds > 70, "only {kinds} kinds");
    assert_eq!(different, 0);
}

/// The first place where two values differ.
fn difference(path: &str, ours: &Value, expected: &Value) -> String {
    let absent = Value::Null;
    match (ours, expected) {
        (Value::Object(a), Value::Object(b)) => {
            let mut names = a.keys().chain(b.keys());
            let differs = names
                .find(|name| a.get(*name) != b.get(*name))
                .expect("the objects differ");
            let of = |fields: &serde_json::Map<String, Value>| {
                fields.get(differs).cloned().unwrap_or(absent.clone())
            };
            difference(&format!("{path}.{differs}"), &of(a), &of(b))
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            let at = a
                .iter()
                .zip(b)
                .position(|(a, b)| a != b)
                .expect("the lists differ");
            difference(&format!("{path}[{at}]"), &a[at], &b[at])
        }
        _ => format!("{path}: {ours} instead of {expected}"),
    }
}
