//! Ephemeral containers, which `kubectl debug` adds to a running pod through the subresource
//! `ephemeralcontainers`.

use std::collections::HashMap;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use super::is_mirror;
use crate::catalog::json_fields::same;

const FIELD: &str = "spec.ephemeralContainers";

/// Ephemeral containers can be added, but not changed or removed.
pub(super) fn validate_change(new: core_v1::Pod<'_>, old: core_v1::Pod<'_>) -> Vec<FieldError> {
    if is_mirror(old.json()) {
        return vec![FieldError::forbidden(
            "[]",
            "static pods do not support ephemeral containers",
        )];
    }

    let containers = new.spec().ephemeral_containers().iter();
    // Reversed, so that the first of two containers with the same name wins.
    let by_name: HashMap<&str, &Value> = containers
        .rev()
        .map(|after| (after.name(), after.json()))
        .collect();
    let check = |before: core_v1::EphemeralContainer<'_>| {
        let name = before.name();
        let before = before.json();
        let why = match by_name.get(name) {
            Some(after) if same(after, before) => return None,
            Some(after) => format!(
                "changed\n{}",
                super::validate::difference(before, after, "")
            ),
            None => "removed\n".to_owned(),
        };
        let detail = format!("existing ephemeral containers {name:?} may not be {why}");
        Some(FieldError::forbidden(FIELD, &detail))
    };

    old.spec()
        .ephemeral_containers()
        .iter()
        .filter_map(check)
        .collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::testing::{context, object};
    use crate::catalog::{Target, kind};
    use crate::verbs::{Update, update};

    fn change(containers: &str) -> String {
        let pods = kind("", "pods");
        let pod = |containers: &str| {
            let text = format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: p, namespace: n, uid: u, resourceVersion: '1'}},
                  spec: {{containers: [{{name: a, image: b}}], ephemeralContainers: {containers}}}}}"
            );
            let mut pod = object(&text);
            pods.strategy.default(&mut pod);
            pod
        };
        let mut new = pod(containers);
        new["spec"]["containers"][0]["image"] = "other".into();
        let old = pod("[{name: old, image: b}]");
        match update(
            pods,
            Some("n"),
            &old,
            new,
            Target::EphemeralContainers,
            &context(),
        ) {
            Ok(Update::Write(pod)) => {
                let spec = &pod["spec"];
                format!(
                    "{} {}",
                    spec["containers"][0]["image"], spec["ephemeralContainers"][1]["name"]
                )
            }
            Ok(other) => format!("{other:?}"),
            Err(error) => error.message,
        }
    }

    #[test]
    fn ephemeral_containers_can_only_be_added() {
        assert_eq!(
            change("[{name: old, image: b}, {name: new, image: c}]"),
            r#""b" "new""#
        );
        expect![[r#"
            Pod "p" is invalid: spec.ephemeralContainers: Forbidden: existing ephemeral containers "old" may not be changed
            - image: "b"
            + image: "c"
        "#]].assert_eq(&change("[{name: old, image: c}]"));
        expect![[r#"
            Pod "p" is invalid: spec.ephemeralContainers: Forbidden: existing ephemeral containers "old" may not be removed
        "#]].assert_eq(&change("[]"));
        expect![[r#"Pod "p" is invalid: [spec.ephemeralContainers[1].targetContainerName: Not found: "old", spec.ephemeralContainers[1].name: Duplicate value: "a", spec.ephemeralContainers[1].ports: Forbidden: cannot be set for an Ephemeral Container]"#]].assert_eq(&change(
            "[{name: old, image: b}, {name: a, image: b, ports: [{containerPort: 1}], targetContainerName: old}]",
        ));
    }
}
