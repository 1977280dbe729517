//! Follows the stored FlowSchemas and PriorityLevelConfigurations on every server. The leader also
//! stores the defaults, and reports which schemas lack their level.
//!
//! These are two tasks, so that a webhook that holds up a write delays no change of configuration.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::join_all;
use kontiki_kinds::catalog::custom::conditions;
use kontiki_kinds::catalog::{Context, Kind, Target, kind};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{flowcontrol_v1, metadata};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::defaults;
use crate::apiserver::api::{Api, ObjectKey};
use crate::apiserver::background::{Changes, reconcile_while_leading, written_by};
use crate::limits;

/// Passes all stored schemas and levels to `configure` after each change, until `shutdown`.
pub(crate) async fn follow(
    api: Api,
    configure: impl Fn(Vec<Value>, Vec<Value>),
    shutdown: CancellationToken,
) {
    let work = async {
        let mut changes = Changes::of(&api, &kinds()).await;
        loop {
            let [schemas, levels] = kinds().map(|kind| stored(&api, kind));
            configure(schemas, levels);

            tokio::time::sleep(limits::BACKGROUND_PAUSE).await;
            changes.next().await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

/// Runs until `shutdown`.
pub(crate) async fn maintain(
    api: Api,
    leadership: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    let kinds = kinds();
    let work = reconcile_while_leading(&api, &kinds, leadership, |api| reconcile(api).boxed());
    shutdown.run_until_cancelled(work).await;
}

fn kinds() -> [&'static Arc<Kind>; 2] {
    ["flowschemas", "prioritylevelconfigurations"]
        .map(|resource| kind("flowcontrol.apiserver.k8s.io", resource))
}

fn stored(api: &Api, kind: &Arc<Kind>) -> Vec<Value> {
    api.cache(kind)
        .all()
        .iter()
        .map(|entry| entry.object())
        .collect()
}

/// A write that fails does not hold up the others.
async fn reconcile(api: &Api) -> Result<(), ApiError> {
    let [schemas, levels] = kinds();
    let mut results = Vec::new();
    for (kind, defaults) in [(levels, defaults::levels()), (schemas, defaults::schemas())] {
        let writes = defaults
            .into_iter()
            .map(|default| store_default(api, kind, default));
        results.extend(join_all(writes).await);
    }

    api.cache(schemas).wait_for_latest().await?;
    let levels = defaults::in_force(stored(api, levels), defaults::levels());
    let exists = |level: &str| levels.contains_key(level);
    let options = written_by("api-priority-and-fairness-config-consumer-v1", "status");
    for schema in stored(api, schemas) {
        if with_status(&schema, exists, "") != schema {
            let key = ObjectKey::new(schemas, None, metadata(&schema).name());
            let edit = |old: &Value, ctx: &Context| Ok(with_status(old, exists, &ctx.now));
            results.push(
                api.modify(key, Target::Status, &options, edit)
                    .await
                    .map(drop),
            );
        }
    }
    results.into_iter().collect()
}

async fn store_default(api: &Api, kind: &Arc<Kind>, default: Value) -> Result<(), ApiError> {
    let options = written_by("api-priority-and-fairness-config-producer-v1", "");
    let name = metadata(&default).name();
    let Some(stored) = api.cache(kind).get(name).map(|entry| entry.object()) else {
        return api.create(kind, None, default, &options).await.map(drop);
    };

    if defaults::revised(&stored, &default) != stored {
        let key = ObjectKey::new(kind, None, name);
        let edit = |old: &Value, _: &Context| Ok(defaults::revised(old, &default));
        api.modify(key, Target::Main, &options, edit).await?;
    }
    Ok(())
}

fn with_status(schema: &Value, exists: impl Fn(&str) -> bool, now: &str) -> Value {
    let spec = flowcontrol_v1::FlowSchema::of(schema).spec();
    let level = spec.priority_level_configuration().name();
    let (status, reason, fact) = if exists(level) {
        ("False", "Found", "exists")
    } else {
        (
            "True",
            "NotFound",
            "does not exist, so this schema is ignored",
        )
    };

    let mut schema = schema.clone();
    let message = format!("The PriorityLevelConfiguration {level:?} {fact}");
    conditions::set(&mut schema, "Dangling", status, reason, &message, now);
    schema
}
