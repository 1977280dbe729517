//! ServiceAccount: gives pods an identity, a token for the API, and the account's pull secrets.

use std::collections::HashSet;
use std::sync::Arc;

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, Items, core_v1};
use serde_json::{Value, json};

use super::{Attributes, Plugin, View};
use crate::catalog::Target;
use crate::catalog::core::pod::{is_mirror, secrets_of_volume};
use crate::catalog::json_fields::{self, items_mut, object_mut, set_default_zero};

const DEFAULT_ACCOUNT: &str = "default";
const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
/// Upstream's lifetime of tokens that pods may use for a while after they have expired.
const TOKEN_LIFETIME_S: u32 = 3607;
const ENFORCE_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

#[derive(Debug)]
pub struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "serviceaccounts")]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        // Mirror pods get no account, because the agent that creates them would gain access to its
        // tokens.
        if !write.creates("", "pods") || is_mirror(object) {
            return Ok(());
        }

        let uid = typed::metadata(object).uid().to_owned();
        let Some(spec) = object_mut(object, "spec") else {
            return Ok(());
        };
        set_default_zero(spec, "serviceAccountName", DEFAULT_ACCOUNT);
        let name = core_v1::PodSpec::of(spec).service_account_name().to_owned();
        set_default_zero(spec, "serviceAccount", name);
        let account = account(write, core_v1::PodSpec::of(spec), view)?;
        let account = core_v1::ServiceAccount::of(&account);

        let automount = core_v1::PodSpec::of(spec).automount_service_account_token();
        if automount
            .or(account.automount_service_account_token())
            .unwrap_or(true)
        {
            mount_token(spec, &suffix(&uid));
        }
        if core_v1::PodSpec::of(spec).image_pull_secrets().is_empty()
            && !account.image_pull_secrets().is_empty()
        {
            json_fields::set(
                spec,
                "",
                "imagePullSecrets",
                account.image_pull_secrets().json().clone(),
            );
        }
        Ok(())
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let adds_containers =
            write.updates(Target::EphemeralContainers) && write.kind.resource == "pods";
        if !write.creates("", "pods") && !adds_containers {
            return Ok(());
        }

        let spec = core_v1::Pod::of(object).spec();
        if is_mirror(object) {
            return mirror_error(spec).map_or(Ok(()), |why| Err(write.forbidden(why)));
        }

        let account = account(write, spec, view)?;
        let annotations = typed::metadata(&account).annotations();
        let enforces = annotations.get(ENFORCE_ANNOTATION).unwrap_or_default();
        // What Go's `ParseBool` takes for true.
        if kontiki_encodings::literal::boolean(enforces) != Some(true) {
            return Ok(());
        }

        let account = core_v1::ServiceAccount::of(&account);
        let old = write.old.map(|old| core_v1::Pod::of(old).spec());
        let mut error = secret_error(spec, old, account);
        if !adds_containers {
            error = error.or_else(|| pull_secret_error(spec, account));
        }
        error.map_or(Ok(()), |why| Err(write.forbidden(&why)))
    }
}

/// The pod's service account. The one named `default` is made soon after its namespace, so that it
/// may be missing for a moment; any other must exist.
fn account(
    write: &Attributes<'_>,
    spec: core_v1::PodSpec<'_>,
    view: &dyn View,
) -> Result<Arc<Value>, ApiError> {
    let namespace = write.namespace.unwrap_or_default();
    let name = spec.service_account_name();
    match view.get_shared("", "serviceaccounts", write.namespace, name) {
        Some(account) => Ok(account),
        None if name == DEFAULT_ACCOUNT => Ok(Arc::new(json!({}))),
        None => Err(write.forbidden(&format!(
            "error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found"
        ))),
    }
}

fn mirror_error(spec: core_v1::PodSpec<'_>) -> Option<&'static str> {
    let sources = spec
        .volumes()
        .iter()
        .flat_map(|volume| volume.projected().sources());
    let mut pull_secrets = spec.image_pull_secrets().iter();
    let pulls_with_secret = pull_secrets.any(|secret| !secret.name().is_empty());

    if !spec.service_account_name().is_empty() {
        Some("a mirror pod may not reference service accounts")
    } else if !secret_uses(spec).is_empty() || pulls_with_secret {
        Some("a mirror pod may not reference secrets")
    } else if sources
        .into_iter()
        .any(|source| source.service_account_token().is_present())
    {
        Some("a mirror pod may not use ServiceAccountToken volume projections")
    } else {
        None
    }
}

/// The secrets of a pod's volumes and variables, each with what refers to it.
fn secret_uses(spec: core_v1::PodSpec<'_>) -> Vec<(String, &str)> {
    let mut uses = Vec::new();
    for volume in spec.volumes() {
        uses.extend(secrets_of_volume(volume).map(|name| ("volume with".to_owned(), name)));
    }

    let kinds = [
        (spec.init_containers(), "init container"),
        (spec.containers(), "container"),
        (
            Items::of(spec.ephemeral_containers().json()),
            "ephemeral container",
        ),
    ];
    for (containers, what) in kinds {
        for container in containers {
            let what = format!("{what} {}", container.name());
            for variable in container.env() {
                let name = variable.value_from().secret_key_ref().name();
                if !name.is_empty() {
                    let variable = variable.name();
                    uses.push((format!("{what} with envVar {variable} referencing"), name));
                }
            }
            for source in container.env_from() {
                let name = source.secret_ref().name();
                if !name.is_empty() {
                    uses.push((format!("{what} with envFrom referencing"), name));
                }
            }
        }
    }
    uses
}

/// Accounts can restrict their pods to the secrets they list. A pod may be older than the
/// restriction, so the secrets that it has already are allowed too.
fn secret_error(
    spec: core_v1::PodSpec<'_>,
    old: Option<core_v1::PodSpec<'_>>,
    account: core_v1::ServiceAccount<'_>,
) -> Option<String> {
    let listed = account.secrets().iter().map(|secret| secret.name());
    let kept = old.into_iter().flat_map(secret_uses).map(|(_, name)| name);
    let allowed: HashSet<&str> = listed.chain(kept).collect();

    let mut uses = secret_uses(spec).into_iter();
    let (what, name) = uses.find(|(_, name)| !allowed.contains(name))?;
    let owner = account.metadata().name();
    Some(format!(
        "{what} secret.secretName={name:?} is not allowed because service account {owner} does not \
         reference that secret"
    ))
}

fn pull_secret_error(
    spec: core_v1::PodSpec<'_>,
    account: core_v1::ServiceAccount<'_>,
) -> Option<String> {
    let owner = account.metadata().name();
    let allowed_pull_secrets: HashSet<&str> = account
        .image_pull_secrets()
        .iter()
        .map(|secret| secret.name())
        .collect();

    let mut pull_secrets = spec
        .image_pull_secrets()
        .iter()
        .map(|secret| secret.name())
        .enumerate();
    let (index, name) = pull_secrets.find(|(_, name)| !allowed_pull_secrets.contains(name))?;
    Some(format!(
        "imagePullSecrets[{index}].name={name:?} is not allowed because service account {owner} does not reference that \
         imagePullSecret"
    ))
}

/// Five characters for the name of the token's volume. The uid is random already.
fn suffix(uid: &str) -> String {
    const LETTERS: &[u8; 16] = b"bcdfghjklmnpqrst";
    let digits = uid.chars().filter_map(|c| c.to_digit(16)).take(5);
    digits
        .map(|digit| char::from(LETTERS[digit as usize]))
        .collect()
}

/// Adds the volume `kube-api-access-…`, and mounts it in every container whose mount path is free.
pub fn mount_token(spec: &mut Value, suffix: &str) {
    let volumes = core_v1::PodSpec::of(spec)
        .volumes()
        .iter()
        .map(|volume| volume.name());
    // A pod that is admitted again, or was copied from another, has the volume already.
    let present = volumes
        .into_iter()
        .find(|name| name.starts_with(TOKEN_VOLUME_PREFIX))
        .map(str::to_owned);
    let name = present
        .clone()
        .unwrap_or_else(|| format!("{TOKEN_VOLUME_PREFIX}{suffix}"));

    let mut mounted = false;
    for list in ["initContainers", "containers"] {
        for container in items_mut(spec, list) {
            if core_v1::Container::of(container)
                .volume_mounts()
                .iter()
                .any(|mount| mount.mount_path() == TOKEN_MOUNT_PATH)
            {
                continue;
            }
            let mut container = core_v1::Container::edit(container);
            if let Some(mounts) = container.volume_mounts().create_items() {
                mounts.push(json!({"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH}));
                mounted = true;
            }
        }
    }

    if !mounted || present.is_some() {
        return;
    }

    let volume = json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_S, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{
            "path": "namespace",
            "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
        }]}},
    ]}});
    core_v1::PodSpec::edit(spec).volumes().push(volume);
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::ServiceAccount;
    use crate::admission::test_cluster::{Cluster, admitted, debugged};

    fn cluster(account: &str) -> Cluster {
        Cluster::with(
            "serviceaccounts",
            &format!("{{metadata: {{name: robot, namespace: team}}{account}}}"),
        )
    }

    #[test]
    fn the_token_is_mounted_unless_the_path_is_taken() {
        let pod = "{metadata: {name: p, uid: 0f8fad5b}, spec: {containers: [{name: a}, {name: b, volumeMounts:
                   [{name: v, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}]}]}}";
        expect![[r#"
            metadata:
              name: p
              uid: 0f8fad5b
            spec:
              containers:
              - name: a
                volumeMounts:
                - name: kube-api-access-btltn
                  readOnly: true
                  mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              - name: b
                volumeMounts:
                - name: v
                  mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              serviceAccountName: default
              serviceAccount: default
              volumes:
              - name: kube-api-access-btltn
                projected:
                  defaultMode: 420
                  sources:
                  - serviceAccountToken:
                      expirationSeconds: 3607
                      path: token
                  - configMap:
                      name: kube-root-ca.crt
                      items:
                      - key: ca.crt
                        path: ca.crt
                  - downwardAPI:
                      items:
                      - path: namespace
                        fieldRef:
                          apiVersion: v1
                          fieldPath: metadata.namespace
        "#]]
        .assert_eq(&admitted(&ServiceAccount, &cluster(""), "pods", pod));
    }

    #[test]
    fn the_account_decides_on_tokens_and_pull_secrets() {
        let account =
            cluster(", automountServiceAccountToken: false, imagePullSecrets: [{name: registry}]");
        let pod =
            "{metadata: {name: p}, spec: {serviceAccountName: robot, containers: [{name: a}]}}";
        expect![[r#"
            metadata:
              name: p
            spec:
              serviceAccountName: robot
              containers:
              - name: a
              serviceAccount: robot
              imagePullSecrets:
              - name: registry
        "#]]
        .assert_eq(&admitted(&ServiceAccount, &account, "pods", pod));
    }

    #[test]
    fn accounts_must_exist_and_can_restrict_secrets() {
        let pod = "{metadata: {name: p}, spec: {serviceAccountName: ghost}}";
        expect![[r#"403 pods "p" is forbidden: error looking up service account team/ghost: serviceaccount "ghost" not found"#]]
            .assert_eq(&admitted(&ServiceAccount, &cluster(""), "pods", pod));
        let account = Cluster::with(
            "serviceaccounts",
            "{metadata: {name: robot, namespace: team, annotations: {kubernetes.io/enforce-mountable-secrets: 'true'}}}",
        );
        let pod = "{metadata: {name: p}, spec: {serviceAccountName: robot, volumes: [{name: v, secret: {secretName: s}}]}}";
        expect![[r#"403 pods "p" is forbidden: volume with secret.secretName="s" is not allowed because service account robot does not reference that secret"#]]
            .assert_eq(&admitted(&ServiceAccount, &account, "pods", pod));
    }

    #[test]
    fn mirror_pods_get_no_account() {
        let mirror =
            "{metadata: {name: p, annotations: {kubernetes.io/config.mirror: x}}, spec: {}}";
        let result = admitted(&ServiceAccount, &cluster(""), "pods", mirror);
        assert!(
            result.starts_with("metadata:") && !result.contains("serviceAccount"),
            "{result}"
        );

        let with_secret = mirror.replace(
            "spec: {}",
            "spec: {volumes: [{name: v, secret: {secretName: s}}]}",
        );
        assert_eq!(
            admitted(&ServiceAccount, &cluster(""), "pods", &with_secret),
            "403 pods \"p\" is forbidden: a mirror pod may not reference secrets"
        );
    }

    #[test]
    fn mountable_secrets_are_enforced_for_a_capitalised_true() {
        let account = "metadata: {name: default, namespace: team, \
                       annotations: {kubernetes.io/enforce-mountable-secrets: 'True'}}";
        let cluster = Cluster::with("serviceaccounts", account);
        let pod = "spec: {volumes: [{name: a, secret: {secretName: b}}]}";
        let answer = admitted(&ServiceAccount, &cluster, "pods", pod);
        assert!(
            answer.contains("does not reference that secret"),
            "{answer}"
        );
    }

    fn enforcing() -> Cluster {
        Cluster::with(
            "serviceaccounts",
            "{metadata: {name: robot, namespace: team, annotations:
              {kubernetes.io/enforce-mountable-secrets: 'true'}}, secrets: [{name: listed}]}",
        )
    }

    #[test]
    fn mountable_secrets_are_enforced_in_all_types_of_volumes() {
        for source in [
            "projected: {sources: [{secret: {name: NAME}}]}",
            "csi: {nodePublishSecretRef: {name: NAME}}",
            "azureFile: {secretName: NAME}",
        ] {
            let answer = |name| {
                let source = source.replace("NAME", name);
                let pod = format!("spec: {{serviceAccountName: robot, volumes: [{{{source}}}]}}");
                admitted(&ServiceAccount, &enforcing(), "pods", &pod)
            };
            assert!(answer("other").starts_with("403"), "{source}");
            assert!(!answer("listed").starts_with("403"), "{source}");
        }
    }

    #[test]
    fn a_pod_from_before_the_restriction_takes_a_debug_container_without_new_secrets() {
        let pod = |debuggers: &str| {
            format!(
                "spec: {{serviceAccountName: robot, imagePullSecrets: [{{name: registry}}],
                  volumes: [{{secret: {{secretName: kept}}}}], ephemeralContainers: [{debuggers}]}}"
            )
        };
        let answer = |secret: &str| {
            let new = pod(&format!("{{envFrom: [{{secretRef: {{name: {secret}}}}}]}}"));
            debugged(&ServiceAccount, &enforcing(), &pod(""), &new)
        };

        assert!(answer("kept").starts_with("spec:"));
        assert!(answer("listed").starts_with("spec:"));
        assert!(answer("registry").starts_with("403"));
    }
}
