//! Moves what depends on the cluster's CA or on the token key to the new one: nodes, pods and
//! stored credentials.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::authentication::token::legacy;
use kontiki_auth::authentication::user::APISERVER;
use kontiki_auth::join_token;
use kontiki_auth::pki::ClusterPki;
use kontiki_encodings::bytes;
use kontiki_kinds::catalog::json_fields::{meta, text};
use kontiki_kinds::catalog::{Context, Target, User};
use kontiki_kinds::verbs::DeleteOptions;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::lead::listed;
use super::{Record, RotationError};
use crate::apiserver::api::{Api, ObjectKey, WriteOptions, core_kind};
use crate::join::NODE_AUTHORITIES;
use crate::limits;

const TOKEN_SECRET: &str = "kubernetes.io/service-account-token";

/// Tells aggregated API servers which CAs to trust. Controllers publish them everywhere else.
pub(super) async fn publish_authority(api: &Api, pki: &ClusterPki) -> Result<(), ApiError> {
    let name = "extension-apiserver-authentication";
    let key = ObjectKey::core("configmaps", Some("kube-system"), name);
    let edit = |old: &Value, _: &Context| {
        let mut new = old.clone();
        let mut map = core_v1::ConfigMap::edit(&mut new);
        let mut data = map.data().create();
        data.entry("client-ca-file").set(pki.ca_pem());
        data.entry("requestheader-client-ca-file")
            .set(pki.proxy_identity().0);
        Ok(new)
    };
    unless_gone(api.modify(key, Target::Main, &options(), edit).await)
}

/// Waits for all nodes, and then deletes the join tokens that name the old CA.
pub(super) async fn move_to_authority(
    api: &Api,
    pki: &ClusterPki,
    record: &Record,
) -> Result<Option<String>, RotationError> {
    let page = api
        .storage()
        .range(NODE_AUTHORITIES, NODE_AUTHORITIES, 0, 0)
        .await?;
    let issuers: BTreeMap<&[u8], &[u8]> = page
        .items
        .iter()
        .map(|stored| (&stored.key[NODE_AUTHORITIES.len()..], &stored.value[..]))
        .collect();

    let nodes = api.cache(core_kind("nodes"));
    let current = pki.authority_id();
    nodes.wait_for_latest().await?;
    let mut behind: Vec<_> = nodes
        .all()
        .iter()
        .map(|node| node.name.to_string())
        .collect();
    behind.retain(|name| issuers.get(name.as_bytes()).copied() != Some(current.as_bytes()));
    if !behind.is_empty() && !record.is_forced {
        return Ok(Some(listed("node", &behind)));
    }

    for secret in secrets(api, join_token::SECRET_TYPE).await? {
        if typed::metadata(&secret).namespace() == join_token::NAMESPACE
            && is_older(&secret, record)
        {
            unless_gone(
                api.delete(key_of(&secret), &DeleteOptions::default(), &options())
                    .await,
            )?;
        }
    }
    Ok(None)
}

/// Reissues the tokens in Secrets.
pub(super) async fn move_to_token_key(
    api: &Api,
    pki: &ClusterPki,
    record: &Record,
) -> Result<Option<String>, RotationError> {
    let signing_key = pki.signing_key();
    let token_in =
        |secret: &Value| String::from_utf8(bytes::decode(text(secret, "/data/token")).ok()?).ok();
    let reissued = |secret: &Value| signing_key.reissue(&token_in(secret)?);
    let edit = |old: &Value, _: &Context| {
        let mut new = old.clone();
        if let Some((former, token)) = token_in(old).zip(reissued(old)) {
            legacy::keep_valid(&mut new, &former);
            let mut secret = core_v1::Secret::edit(&mut new);
            secret
                .data()
                .entry("token")
                .set(bytes::encode(token.as_bytes()));
        }
        Ok(new)
    };

    let mut immutable = Vec::new();
    for secret in secrets(api, TOKEN_SECRET)
        .await?
        .into_iter()
        .filter(|secret| reissued(secret).is_some())
    {
        if core_v1::Secret::of(&secret).immutable() == Some(true) {
            let metadata = typed::metadata(&secret);
            immutable.push(format!("{}/{}", metadata.namespace(), metadata.name()));
        } else {
            unless_gone(
                api.modify(key_of(&secret), Target::Main, &options(), &edit)
                    .await,
            )?;
        }
    }

    let waits = !immutable.is_empty() && !record.is_forced;
    Ok(waits.then(|| {
        format!(
            "you to delete the immutable {}",
            listed("Secret", &immutable)
        )
    }))
}

/// When all pods will have renewed their tokens, as Unix time. `None` if none has an old one.
pub(super) async fn tokens_renewed_s(api: &Api, record: &Record) -> Result<Option<u64>, ApiError> {
    let pods = api.cache(core_kind("pods"));
    pods.wait_for_latest().await?;

    let older = pods
        .all()
        .into_iter()
        .map(|pod| pod.object())
        .filter(|pod| is_older(pod, record));
    Ok(older
        .filter_map(|pod| renewal_s(&pod))
        .max()
        .map(|age_s| record.since_s + age_s + limits::TOKEN_RELOAD_S))
}

/// The age at which a node agent has renewed all tokens of a pod. `None` if the pod holds none.
fn renewal_s(pod: &Value) -> Option<u64> {
    let pod = core_v1::Pod::of(pod);
    if pod.spec().node_name().is_empty() || matches!(pod.status().phase(), "Succeeded" | "Failed") {
        return None;
    }

    let volumes = pod.spec().volumes().iter();
    let sources = volumes.flat_map(|volume| volume.projected().sources());
    let tokens = sources.filter_map(|source| source.service_account_token().present());
    let lifetime_s = |token: core_v1::ServiceAccountTokenProjection<'_>| {
        token
            .expiration_seconds()
            .and_then(|seconds| u64::try_from(seconds).ok())
            .unwrap_or(kontiki_auth::limits::TOKEN_EXPIRATION_S_DEFAULT)
    };
    // Agents renew a token after four fifths of its lifetime.
    tokens
        .map(|token| (lifetime_s(token) / 5 * 4).min(limits::TOKEN_AGE_S_MAX))
        .max()
}

/// Whether an object may be from before all servers used the new key.
fn is_older(object: &Value, record: &Record) -> bool {
    let created = meta(object, "creationTimestamp")
        .parse::<Timestamp>()
        .map_or(0, |time| time.as_second());
    u64::try_from(created).unwrap_or(0) <= record.since_s
}

async fn secrets(api: &Api, of_type: &str) -> Result<Vec<Value>, ApiError> {
    let cache = api.cache(core_kind("secrets"));
    cache.wait_for_latest().await?;
    Ok(cache
        .all()
        .iter()
        .filter(|secret| secret.field("type") == Some(of_type))
        .map(|secret| secret.object())
        .collect())
}

fn key_of(secret: &Value) -> ObjectKey<'_> {
    ObjectKey::core(
        "secrets",
        Some(typed::metadata(secret).namespace()),
        typed::metadata(secret).name(),
    )
}

fn options() -> WriteOptions {
    WriteOptions::of(User::new(APISERVER, Vec::new()))
}

fn unless_gone<T>(result: Result<T, ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.code != 404 => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_running_pod_holds_the_old_key_until_its_longest_token_is_renewed() {
        let wait_s = |phase: &str, lifetimes: &[u64]| {
            let sources = lifetimes
                .iter()
                .map(|seconds| json!({"serviceAccountToken": {"expirationSeconds": seconds}}));
            let volumes =
                json!([{"emptyDir": {}}, {"projected": {"sources": Vec::from_iter(sources)}}]);
            renewal_s(
                &json!({"spec": {"nodeName": "a", "volumes": volumes}, "status": {"phase": phase}}),
            )
        };

        assert_eq!(wait_s("Running", &[600, 3600]), Some(2880));
        assert_eq!(wait_s("Running", &[1 << 32]), Some(24 * 3600));
        assert_eq!(
            [wait_s("Running", &[]), wait_s("Succeeded", &[600])],
            [None, None]
        );
    }
}
