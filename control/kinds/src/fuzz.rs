//! The fuzz targets of this crate, which `tests/fuzz` runs.

use kontiki_rules::names;
use serde_json::{Value, json};

use crate::catalog::label_selector;
use crate::catalog::selector::{FieldSelector, LabelSelector, SELECTOR_TERMS_MAX};

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const SELECTOR: Target = (selector, || {
    let seeds = [
        "app=web,app==web, example.com/tier!=1,!other,tier>0,tier<2,tier",
        "app in (web, db),tier notin (2,)",
        r"spec.nodeName=n1,status.phase!=Failed,metadata.name==a\,b\=c\\",
        "app In web db\ntier NotIn 2\ntier Exists\nother DoesNotExist",
    ];
    seeds.map(Into::into).into()
});

/// The input as a label selector, as a field selector, and as the `matchExpressions` of a selector
/// object.
fn selector(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let labels = json!({"app": "web", "tier": "1", "empty": ""});

    [
        label_text(&text, &labels),
        field_text(&text),
        label_object(&text, &labels),
    ]
    .contains(&true)
}

fn label_text(text: &str, labels: &Value) -> bool {
    let Ok(selector) = LabelSelector::parse(text) else {
        return false;
    };
    let is_match = selector.matches(|key| labels[key].as_str());

    for (key, values) in selector.all_pinned() {
        assert!(
            values
                .iter()
                .all(|value| names::label_value(value).is_none()),
            "only label values are accepted"
        );

        let is_indexed = labels[key]
            .as_str()
            .is_some_and(|value| values.contains(value));
        assert!(is_indexed || !is_match, "an index finds every match");
    }
    true
}

fn field_text(text: &str) -> bool {
    let escaped = text
        .replace('\\', r"\\")
        .replace(',', r"\,")
        .replace('=', r"\=");
    let equality = FieldSelector::parse(&format!("f={escaped}")).expect("any value can be escaped");
    assert_eq!(
        equality.pinned("f"),
        Some(text),
        "an escaped value parses to itself"
    );

    let Ok(selector) = FieldSelector::parse(text) else {
        return false;
    };
    assert!(
        selector.fields().all(|field| !field.contains('=')),
        "a field ends at the first operator"
    );

    // The authorizer grants access by what is pinned.
    let is_match = selector.matches(|_| Some("n1"));
    let mut pinned = selector.fields().filter_map(|field| selector.pinned(field));
    assert!(
        !is_match || pinned.all(|value| value == "n1"),
        "a match has every pinned value"
    );
    true
}

/// Each line has a key, an operator and values. Controllers print such objects as text, and parse
/// that.
fn label_object(text: &str, labels: &Value) -> bool {
    let requirements = text.lines().take(SELECTOR_TERMS_MAX).map(|line| {
        let mut words = line.split(' ');
        let key = words.next();
        let operator = words.next();
        json!({"key": key, "operator": operator, "values": words.collect::<Vec<_>>()})
    });
    let object = json!({"matchExpressions": requirements.collect::<Vec<_>>()});
    if !label_selector::errors(&object, "selector").is_empty() {
        return false;
    }

    let parsed = LabelSelector::of_object(&object).expect("a valid selector parses");
    let is_match = parsed.matches(|key| labels[key].as_str());
    assert_eq!(
        is_match,
        label_selector::matches(&object, labels),
        "both forms select the same"
    );
    true
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    let (run, seeds) = SELECTOR;
    for seed in seeds() {
        assert!(run(&seed), "{}", seed.escape_ascii());
        (0..seed.len()).for_each(|length| _ = run(&seed[..length]));
    }
}
