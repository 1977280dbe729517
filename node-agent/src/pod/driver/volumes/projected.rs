//! Volumes that are made of API objects: ConfigMaps, Secrets, tokens, certificates and the pod's
//! own fields.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use futures::TryFutureExt as _;
use k8s_openapi::api::core::v1::{Pod, Volume};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::{SetUpError, State, fs_group};
use crate::io::{spawn_blocking, with_path};
use crate::limits::{TOKEN_AGE_MAX_S, TOKEN_CLOCK_SKEW_S, TOKEN_LIFETIME_S};
use crate::pod::backoff::after;
use crate::pod::driver::context::Context;
use crate::spec::spec_of;
use crate::volume::mount_points::MountPoints;
use crate::volume::{certificates, disk, plan};

/// A token of a service account.
#[derive(Debug)]
pub(super) struct Token {
    text: String,
    /// The period in which the token needs no renewal.
    fresh: Range<Timestamp>,
}

pub(super) async fn prepare(
    context: &Arc<Context>,
    pod: &Pod,
    volume: &Volume,
    path: PathBuf,
    state: &Mutex<State>,
) -> Result<(), SetUpError> {
    let group = fs_group(pod);
    let references = plan::references(volume);
    let (objects, mut tokens) = tokio::try_join!(
        context
            .fetch(pod, &references)
            .map_err(SetUpError::Unavailable),
        current_tokens(context, pod, volume, state)
    )?;
    tokens.extend(Box::pin(pem_files(context, pod, volume, state)).await?);

    let facts = context.facts(&[]);
    let inputs = plan::Inputs {
        pod,
        facts: &facts,
        objects: &objects,
        tokens: &tokens,
    };
    let contents = plan::contents(volume, &inputs)?
        .ok_or_else(|| plan::VolumeError::Unsupported(volume.name.clone()))?;

    let points = MountPoints::of(spec_of(pod), &volume.name);
    let write = move || {
        disk::write_around(&path, &contents, group, &points)
            .map_err(|error| with_path(&path, error))
    };
    spawn_blocking(write).await??;
    Ok(())
}

/// The service account tokens of a projected volume by path, renewed after four fifths of their
/// lifetime.
async fn current_tokens(
    context: &Arc<Context>,
    pod: &Pod,
    volume: &Volume,
    state: &Mutex<State>,
) -> Result<BTreeMap<String, String>, SetUpError> {
    let mut out = BTreeMap::new();
    let projections = volume
        .projected
        .iter()
        .flat_map(|projected| projected.sources.iter().flatten());

    for source in projections.filter_map(|source| source.service_account_token.as_ref()) {
        let now = Timestamp::now();
        let current = state
            .lock()
            .tokens
            .get(&source.path)
            .filter(|token| token.fresh.contains(&now))
            .map(|token| token.text.clone());
        let token = match current {
            Some(token) => token,
            None => {
                let lifetime_s = source.expiration_seconds.unwrap_or(TOKEN_LIFETIME_S);
                let audience = source
                    .audience
                    .as_deref()
                    .filter(|audience| !audience.is_empty());
                let response = context.api.token(pod, audience, lifetime_s).await;
                let (token, expires) = response.map_err(SetUpError::Token)?;
                let issued = Token {
                    text: token.clone(),
                    fresh: fresh_period(now, lifetime_s, expires),
                };
                state.lock().tokens.insert(source.path.clone(), issued);
                token
            }
        };
        out.insert(source.path.clone(), token);
    }
    Ok(out)
}

/// While a token needs no renewal. That begins at its issue by the server's clock: a token from a
/// clock that ran ahead is not valid yet once that is corrected.
fn fresh_period(now: Timestamp, lifetime_s: i64, expires: Option<Timestamp>) -> Range<Timestamp> {
    let left_s = expires.map_or(lifetime_s, |expires| expires.duration_since(now).as_secs());
    let server_ahead_s = (left_s - lifetime_s).max(0);

    let at = |seconds| after(now, SignedDuration::from_secs(seconds));
    at(server_ahead_s - TOKEN_CLOCK_SKEW_S)..at((left_s * 4 / 5).min(TOKEN_AGE_MAX_S))
}

/// The trust bundles, keys and certificates of a projected volume by path.
async fn pem_files(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    state: &Mutex<State>,
) -> Result<Vec<(String, String)>, SetUpError> {
    let mut files = Vec::new();
    let sources = volume
        .projected
        .iter()
        .flat_map(|projected| projected.sources.iter().flatten());
    for (index, source) in sources.enumerate() {
        if let Some(source) = &source.cluster_trust_bundle {
            let bundles = context
                .api
                .trust_bundles(&certificates::candidates(source))
                .await;
            let bundles = bundles.map_err(SetUpError::TrustBundles)?;
            files.push((
                source.path.clone(),
                certificates::trust_anchors(source, &bundles).map_err(SetUpError::Unavailable)?,
            ));
        }

        if let Some(source) = &source.pod_certificate {
            let mut credential = state
                .lock()
                .credentials
                .get(&index)
                .cloned()
                .unwrap_or_default();
            let issued = credential.files(context.api.as_ref(), pod, source).await;
            // Also after an error, to keep the open request and its key.
            state.lock().credentials.insert(index, credential);
            files.extend(issued?);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_when_it_is_old_or_comes_from_the_future() {
        let at = |second| Timestamp::from_second(second).unwrap();

        // All are fetched at second 0 of the node's clock.
        for (issued, now, is_fresh) in [
            (0, 2800, true),
            (30, 0, true),
            (0, 2900, false),
            (0, -7200, false),
            (7200, 60, false),
        ] {
            let fresh = fresh_period(at(0), 3600, Some(at(issued + 3600)));
            assert_eq!(fresh.contains(&at(now)), is_fresh, "{issued} {now}");
        }
    }
}
