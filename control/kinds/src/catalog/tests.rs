//! Tests over all kinds.

mod lifecycle;
mod malformed;
mod schema;

#[test]
fn no_kind_takes_a_name_with_a_slash() {
    let object = serde_json::json!({"metadata": {"name": "a/b"}});
    for kind in super::kinds() {
        let errors = [
            super::metadata::validate(kind, &object),
            kind.strategy.validate(&object),
        ]
        .concat();
        assert!(
            errors.iter().any(|error| error.field == "metadata.name"),
            "{}",
            kind.kind
        );
    }
}
