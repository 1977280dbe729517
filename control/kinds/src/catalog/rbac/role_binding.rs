//! RoleBinding and ClusterRoleBinding: grant a role to users, groups and service accounts.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::rbac_v1;
use serde_json::Value;

use super::GROUP;
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

#[derive(Debug)]
pub(crate) struct RoleBinding {
    pub is_cluster_role_binding: bool,
}

impl Strategy for RoleBinding {
    fn default(&self, object: &mut Value) {
        // A ClusterRoleBinding has the same fields.
        let mut binding = rbac_v1::RoleBinding::edit(object);
        binding
            .role_ref()
            .create()
            .api_group()
            .set_default_zero(GROUP);

        for mut subject in binding.subjects().iter_mut() {
            if matches!(subject.view().kind(), "User" | "Group") {
                subject.api_group().set_default_zero(GROUP);
            }
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::path_segment(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let binding = rbac_v1::RoleBinding::of(object);
        let mut errors = Vec::new();
        let kinds: &[&str] = if self.is_cluster_role_binding {
            &["ClusterRole"]
        } else {
            &["Role", "ClusterRole"]
        };
        checks::one_of(
            binding.role_ref().api_group(),
            &[GROUP],
            "roleRef.apiGroup",
            &mut errors,
        );
        checks::one_of(
            binding.role_ref().kind(),
            kinds,
            "roleRef.kind",
            &mut errors,
        );
        checks::required_name(
            names::path_segment,
            binding.role_ref().name(),
            "roleRef.name",
            &mut errors,
        );

        for (index, subject) in binding.subjects().iter().enumerate() {
            self.subject(subject, &format!("subjects[{index}]"), &mut errors);
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["roleRef"])
    }

    fn columns(&self) -> &[Column] {
        published(if self.is_cluster_role_binding {
            "ClusterRoleBinding"
        } else {
            "RoleBinding"
        })
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let binding = rbac_v1::RoleBinding::of(object);
        let role = format!(
            "{}/{}",
            binding.role_ref().kind(),
            binding.role_ref().name()
        );
        let names = |kind: &str, name: fn(rbac_v1::Subject<'_>) -> String| {
            let subjects = binding
                .subjects()
                .iter()
                .filter(|subject| subject.kind() == kind);
            Value::from(subjects.map(name).collect::<Vec<_>>().join(", "))
        };
        let plain = |subject: rbac_v1::Subject<'_>| subject.name().to_owned();
        let account =
            |subject: rbac_v1::Subject<'_>| format!("{}/{}", subject.namespace(), subject.name());

        vec![
            name_cell(object),
            role.into(),
            age_cell(object, now),
            names("User", plain),
            names("Group", plain),
            names("ServiceAccount", account),
        ]
    }
}

impl RoleBinding {
    fn subject(&self, subject: rbac_v1::Subject<'_>, path: &str, errors: &mut Vec<FieldError>) {
        let name = subject.name();
        let group = subject.api_group();
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        }

        match subject.kind() {
            "ServiceAccount" => {
                if !name.is_empty() {
                    checks::named(
                        names::dns1123_subdomain,
                        name,
                        format!("{path}.name"),
                        errors,
                    );
                }
                checks::one_of(group, &[""], format!("{path}.apiGroup"), errors);
                // In a RoleBinding, the namespace defaults to the binding's own.
                if self.is_cluster_role_binding && subject.namespace().is_empty() {
                    errors.push(FieldError::required(format!("{path}.namespace"), ""));
                }
            }
            "User" | "Group" => checks::one_of(group, &[GROUP], format!("{path}.apiGroup"), errors),
            other => {
                let kinds = ["ServiceAccount", "User", "Group"];
                errors.push(FieldError::not_supported(
                    format!("{path}.kind"),
                    other,
                    &kinds,
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::GROUP;
    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    #[test]
    fn groups_of_roles_and_subjects_have_defaults() {
        expect![[r#"
            metadata:
              name: a
            roleRef:
              kind: Role
              name: r
              apiGroup: rbac.authorization.k8s.io
            subjects:
            - kind: User
              name: u
              apiGroup: rbac.authorization.k8s.io
            - kind: ServiceAccount
              name: s
        "#]]
        .assert_eq(&created(
            kind(GROUP, "rolebindings"),
            "{metadata: {name: a}, roleRef: {kind: Role, name: r}, subjects: [{kind: User, name: u}, {kind: ServiceAccount, name: s}]}",
        ));
    }

    #[test]
    fn roles_and_subjects_are_validated() {
        expect![[r#"
            roleRef.kind: Unsupported value: "Role": supported values: "ClusterRole"
            roleRef.name: Required value
            subjects[0].namespace: Required value
            subjects[1].name: Required value
            subjects[2].kind: Unsupported value: "Robot": supported values: "ServiceAccount", "User", "Group""#]]
        .assert_eq(&invalid(
            kind(GROUP, "clusterrolebindings"),
            "{roleRef: {kind: Role}, subjects: [{kind: ServiceAccount, name: s}, {kind: User}, {kind: Robot, name: r}]}",
        ));
    }

    #[test]
    fn the_role_is_immutable() {
        let binding = |role: &str| format!("{{roleRef: {{kind: Role, name: {role}}}}}");
        expect![[r#"roleRef: Invalid value: {"kind":"Role","name":"b","apiGroup":"rbac.authorization.k8s.io"}: field is immutable"#]]
            .assert_eq(&invalid_update(kind(GROUP, "rolebindings"), &binding("b"), &binding("a")));
    }

    #[test]
    fn the_row_lists_the_subjects() {
        let binding = "{metadata: {name: a}, roleRef: {kind: Role, name: r}, subjects: [{kind: User, name: u}, {kind: User, name: v},
                        {kind: Group, name: g}, {kind: ServiceAccount, name: s, namespace: n1}]}";
        assert_eq!(
            row(kind(GROUP, "rolebindings"), binding),
            "a | Role/r | <unknown> | u, v | g | n1/s"
        );
    }
}
