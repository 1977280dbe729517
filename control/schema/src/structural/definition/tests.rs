use super::*;

fn definition() -> Value {
    json!({
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com",
            "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object",
                "properties": {"spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}}},
            }}}],
        },
    })
}

/// Changes a valid definition and compares the errors.
fn check(change: impl FnOnce(&mut Value), expected: &[&str]) {
    let mut changed = definition();
    change(&mut changed);
    default_definition(&mut changed);
    let errors = validate_definition(&changed, None);
    let texts: Vec<String> = errors
        .iter()
        .map(|e| format!("{}: {}", e.field, e.message))
        .collect();
    assert_eq!(texts, expected);
}

#[test]
fn defaults_are_those_of_kubernetes() {
    let mut definition = definition();
    default_definition(&mut definition);
    let names = &definition["spec"]["names"];

    assert_eq!(
        (&names["singular"], &names["listKind"]),
        (&json!("crontab"), &json!("CronTabList"))
    );
    assert_eq!(
        definition["spec"]["conversion"],
        json!({"strategy": "None"})
    );
    assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));
    assert_eq!(validate_definition(&definition, None), []);
}

#[test]
fn schemas_must_be_structural() {
    check(
        |d| {
            d["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"] =
                json!({"properties": {}})
        },
        &[
            "spec.validation.openAPIV3Schema.properties[spec].type: Required value: must not be empty for specified object \
           fields",
        ],
    );
}

#[test]
fn the_name_follows_from_the_spec() {
    check(
        |d| d["metadata"]["name"] = json!("x.example.com"),
        &[
            r#"metadata.name: Invalid value: "x.example.com": must be spec.names.plural+"."+spec.group"#,
        ],
    );
}

#[test]
fn an_established_definition_keeps_its_scope() {
    let mut old = definition();
    default_definition(&mut old);
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    assert_eq!(validate_definition(&new, Some(&old)), []);
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    let errors = validate_definition(&new, Some(&old));
    assert_eq!(errors[0].field, "spec.scope");
    assert_eq!(
        errors[0].message,
        r#"Invalid value: "Cluster": field is immutable"#
    );
}

#[test]
fn an_alternative_has_no_default_even_if_it_is_empty() {
    for default in [json!(false), json!(""), json!([])] {
        let spec = json!({"type": "object", "anyOf": [{"default": default}]});
        check(
            |d| d["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"] = spec,
            &[
                "spec.validation.openAPIV3Schema.properties[spec].anyOf[0].default: Forbidden: must be undefined to be structural",
            ],
        );
    }
}

#[test]
fn an_old_definition_starts_to_prune_only_with_a_structural_schema() {
    let with = |preserves: bool, schema: &Value| {
        let mut changed = definition();
        changed["spec"]["preserveUnknownFields"] = preserves.into();
        changed["spec"]["versions"][0]["schema"] = json!({"openAPIV3Schema": schema});
        default_definition(&mut changed);
        changed
    };
    let none = Value::Null;
    let loose = json!({"properties": {"a": {"maximum": 1}}});
    let looser = json!({"properties": {"a": {"maximum": 1}, "b": {}}});
    let structural = json!({"type": "object"});
    let defaulted =
        json!({"type": "object", "properties": {"a": {"type": "integer", "default": 1}}});

    for (old, preserves, new, is_accepted) in [
        (&none, true, &none, true),
        (&none, false, &none, false),
        (&none, false, &structural, true),
        (&loose, true, &looser, true),
        (&loose, false, &loose, false),
        (&structural, true, &loose, false),
        (&structural, true, &defaulted, false),
    ] {
        let errors = validate_definition(&with(preserves, new), Some(&with(true, old)));
        assert_eq!(
            errors.is_empty(),
            is_accepted,
            "{old} to {preserves} {new}: {errors:?}"
        );
    }
}
