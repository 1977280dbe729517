//! ServiceAccount: an identity for pods.

use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::items_mut;
use crate::catalog::{Context, Strategy};

const MOUNTABLE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";

#[derive(Debug)]
pub(crate) struct ServiceAccount;

impl Strategy for ServiceAccount {
    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        keep_names(object);
    }

    fn prepare_for_update(&self, new: &mut Value, _old: &Value, _ctx: &Context) {
        keep_names(new);
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let account = core_v1::ServiceAccount::of(object);
        if account
            .metadata()
            .annotations()
            .get(MOUNTABLE_SECRETS)
            .is_none()
        {
            return Vec::new();
        }
        vec![format!(
            "metadata.annotations[{MOUNTABLE_SECRETS}]: deprecated in v1.32+; prefer separate namespaces to isolate access to \
             mounted secrets"
        )]
    }
}

/// Secrets are in the namespace of the account, so only their names matter.
fn keep_names(object: &mut Value) {
    for secret in items_mut(object, "secrets") {
        *secret = secret
            .get("name")
            .map_or_else(|| json!({}), |name| json!({"name": name}));
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, object};

    #[test]
    fn only_the_names_of_secrets_are_kept() {
        let made = created_value(
            kind("", "serviceaccounts"),
            "{secrets: [{name: a, namespace: b, kind: Secret}]}",
        );
        assert_eq!(made["secrets"], object("[{name: a}]"));
    }

    #[test]
    fn a_deprecated_annotation_causes_a_warning() {
        let strategy = &kind("", "serviceaccounts").strategy;
        let noted =
            object("{metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: 'true'}}}");
        assert_eq!(strategy.warnings(&noted).len(), 1);
        assert_eq!(strategy.warnings(&object("{}")).len(), 0);
    }
}
