//! Secrets of type `kubernetes.io/service-account-token`: gives them a token, and deletes them with
//! their ServiceAccount.

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Propagation};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource, Target};
use serde::Serialize;
use serde_json::{Value, json};

use super::ControllersConfig;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

#[derive(Debug)]
pub(crate) struct TokenSecrets {
    root_ca: ByteString,
}

impl TokenSecrets {
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            root_ca: ByteString(config.root_ca_pem.clone().into_bytes()),
        }
    }
}

impl Controller for TokenSecrets {
    fn name(&self) -> &'static str {
        "serviceaccount-token-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::TokenSecret(change) => keys.push(change.object().key()),
            Changed::ServiceAccount(change) => {
                let account = change.object();
                let secrets = cluster.token_secrets.in_namespace(account.namespace());
                keys.extend(
                    secrets
                        .filter(|s| s.annotation(ACCOUNT_NAME) == Some(account.name()))
                        .map(|s| s.key()),
                );
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(secret) = cluster
            .token_secrets
            .get(key)
            .filter(|secret| !secret.is_terminating())
        else {
            return Plan::nothing();
        };

        let name = secret.annotation(ACCOUNT_NAME).unwrap_or_default();
        let uid = secret.annotation(ACCOUNT_UID).unwrap_or_default();
        let account = Key::new(secret.namespace(), name);
        match cluster
            .service_accounts
            .get(&account)
            .filter(|found| uid.is_empty() || found.uid() == uid)
        {
            Some(found) => self.fill(secret, account, found.uid()),
            None => delete(secret, account, uid),
        }
    }
}

/// The entries that a Secret lacks, except for the token, which the executor adds.
#[derive(Serialize)]
struct Data<'a> {
    #[serde(rename = "ca.crt", skip_serializing_if = "Option::is_none")]
    root_ca: Option<&'a ByteString>,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<ByteString>,
}

impl TokenSecrets {
    fn fill(&self, secret: &Arc<Secret>, account: Key, uid: &str) -> Plan {
        let held = |name: &str| {
            secret
                .data
                .as_ref()
                .and_then(|data| data.get(name))
                .filter(|value| !value.0.is_empty())
        };

        let is_ca_outdated = !self.root_ca.0.is_empty() && held("ca.crt") != Some(&self.root_ca);
        let data = Data {
            root_ca: is_ca_outdated.then_some(&self.root_ca),
            namespace: held("namespace")
                .is_none()
                .then(|| ByteString(account.namespace.clone().into_bytes())),
        };

        let has_token = held("token").is_some();
        if has_token && data.root_ca.is_none() && data.namespace.is_none() {
            return Plan::nothing();
        }

        let annotations = json!({ACCOUNT_NAME: account.name, ACCOUNT_UID: uid});
        let patch: Value = object::guarded(
            secret.as_ref(),
            json!({"metadata": {"annotations": annotations}, "data": data}),
        );
        let target = object::target(&Resource::SECRET, secret.as_ref());
        Plan::one(if has_token {
            Action::Patch {
                target,
                subresource: None,
                patch,
            }
        } else {
            Action::AddToken {
                account,
                target,
                uid: secret.uid().to_owned(),
                patch,
            }
        })
    }
}

/// Asks the API first, because the cache may see a new Secret before its ServiceAccount.
fn delete(secret: &Arc<Secret>, account: Key, account_uid: &str) -> Plan {
    let account = Target {
        resource: Resource::SERVICE_ACCOUNT,
        key: account,
    };
    let mut plan = Plan::one(Action::RequireAbsent {
        target: account,
        uid: account_uid.to_owned(),
    });
    plan.then([Action::Delete {
        target: object::target(&Resource::SECRET, secret.as_ref()),
        uid: secret.uid().to_owned(),
        resource_version: None,
        grace_period_s: None,
        propagation: Some(Propagation::Background),
    }
    .into()]);
    plan
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::cluster::fixture::now;

    fn secret(annotations: &Value, data: &Value) -> Value {
        json!({
            "kind": "Secret", "type": "kubernetes.io/service-account-token", "data": data,
            "metadata": {"name": "s", "namespace": "a", "annotations": annotations},
        })
    }

    fn planned(annotations: Value, data: &Value) -> String {
        let account = json!({"kind": "ServiceAccount", "metadata": {"name": "robot", "namespace": "a", "uid": "u"}});
        let mut annotations = annotations;
        annotations[ACCOUNT_NAME] = annotations
            .get(ACCOUNT_NAME)
            .cloned()
            .unwrap_or("robot".into());
        let cluster = Cluster::default().with([account, secret(&annotations, data)]);
        let config = ControllersConfig {
            root_ca_pem: "PEM".to_owned(),
            ..ControllersConfig::default()
        };
        let plan = TokenSecrets::new(&config).reconcile(
            &cluster,
            &Key::new("a", "s"),
            &Attempt::default(),
            now(),
        );
        let shown = |action: &Action| match action {
            Action::AddToken { account, patch, .. } => {
                format!("token of {account}, {}", patch["data"])
            }
            Action::Patch { patch, .. } => format!("patch {}", patch["data"]),
            Action::RequireAbsent { target, uid } => {
                format!("require that {} {uid:?} is absent", target.key)
            }
            Action::Delete { target, .. } => format!("delete {}", target.key),
            other => panic!("unexpected {other:?}"),
        };
        plan.actions().map(shown).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn a_secret_gets_what_it_lacks() {
        expect![[r#"token of a/robot, {"ca.crt":"UEVN","namespace":"YQ=="}"#]]
            .assert_eq(&planned(json!({}), &json!({"extra": "eA=="})));
        let whole = json!({"ca.crt": "UEVN", "namespace": "YQ==", "token": "dA=="});
        assert_eq!(planned(json!({}), &whole), "");
        expect![[r#"patch {"ca.crt":"UEVN"}"#]].assert_eq(&planned(
            json!({}),
            &json!({"ca.crt": "T0xE", "namespace": "YQ==", "token": "dA=="}),
        ));
    }

    #[test]
    fn a_secret_goes_with_its_account() {
        expect![[r#"
            require that a/gone "" is absent
            delete a/s"#]]
        .assert_eq(&planned(json!({ACCOUNT_NAME: "gone"}), &json!({})));
        expect![[r#"
            require that a/robot "old" is absent
            delete a/s"#]]
        .assert_eq(&planned(json!({ACCOUNT_UID: "old"}), &json!({})));
    }
}
