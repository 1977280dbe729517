//! `pods/eviction`: deletes a pod, unless a PodDisruptionBudget forbids it.

use axum::body::Body;
use http::StatusCode;
use kontiki_auth::authentication::user::node_name;
use kontiki_kinds::admission::Operation;
use kontiki_kinds::catalog::policy::eviction::{self, Eviction};
use kontiki_kinds::catalog::{self, Context, Target};
use kontiki_kinds::verbs::{DeleteOptions, check_preconditions, check_type_of};
use kontiki_rules::keywords::{Keyword, PodConditionType};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1, policy_v1};
use serde_json::{Value, json};

use super::Resources;
use super::objects::write_options;
use crate::apiserver::api::{ObjectKey, WriteOptions};
use crate::apiserver::http::{Call, HandlerResult, body, respond};
use crate::limits;
use crate::object::AnyObject;

impl Resources {
    pub(crate) async fn evict(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let mut eviction = body::plain(&call.headers, &body::read(call, body).await?)?;
        // Older clients still send the beta version, which has the same fields.
        if AnyObject(&eviction).api_version() == Some("policy/v1beta1") {
            eviction["apiVersion"] = "policy/v1".into();
        }
        check_type_of("policy", "v1", "Eviction", &mut eviction)?;

        if typed::metadata(&eviction).name() != key.name {
            return Err(ApiError::bad_request(
                "name in URL does not match name in Eviction object",
            ));
        }

        let write = self
            .admit_request(call, Operation::Create, key, "eviction", &mut eviction)
            .await?;
        let given = policy_v1::Eviction::of(&eviction).delete_options();
        let mut options = DeleteOptions::from_body(given.json())?;
        options.dry_run |= write.dry_run;

        // NodeRestriction judges the deletion, which comes only after a budget has been spent.
        if node_name(&call.user).is_some() {
            let mut trial = options.clone();
            trial.dry_run = true;
            self.api.delete(key, &trial, &write).await?;
        }

        let cache = self
            .api
            .cache(catalog::kind("policy", "poddisruptionbudgets"));
        for _ in 0..limits::CONFLICT_RETRIES_MAX {
            let pod = self.api.get(key).await?;
            // Before a budget is spent on a pod that is not meant.
            check_preconditions(key.kind, &pod, &options)?;

            cache.wait_for_latest().await?;
            let budgets: Vec<Value> = cache
                .within(key.namespace, None)
                .iter()
                .map(|entry| entry.object())
                .collect();

            let mut attempt = options.clone();
            match eviction::decide(&pod, &budgets)? {
                Eviction::Free => {}
                Eviction::IfUnchanged { .. } => {
                    attempt
                        .resource_version
                        .get_or_insert_with(|| typed::metadata(&pod).resource_version().to_owned());
                }
                Eviction::Budgeted(budget) => {
                    self.spend(call, typed::metadata(budget).name(), key, options.dry_run)
                        .await?
                }
            }

            // A conflict with the client's own version is final.
            let may_retry = attempt.resource_version != options.resource_version;
            match self.delete_evicted(&write, key, attempt).await {
                // The pod may have become healthy, so that its budget counts now.
                Err(error) if error.code == 409 && may_retry => {}
                deleted => {
                    return deleted
                        .map(|()| respond::json(StatusCode::CREATED, &respond::success(201)));
                }
            }
        }
        Err(ApiError::too_many_requests(1))
    }

    async fn spend(
        &self,
        call: &Call,
        budget: &str,
        pod: ObjectKey<'_>,
        dry_run: bool,
    ) -> Result<(), ApiError> {
        let key = ObjectKey {
            kind: catalog::kind("policy", "poddisruptionbudgets"),
            name: budget,
            ..pod
        };
        let mut write = write_options(call, "status")?;
        write.dry_run |= dry_run;
        let edit = |old: &Value, ctx: &Context| eviction::spend(old, pod.name, ctx);
        self.api
            .modify(key, Target::Status, &write, edit)
            .await
            .map(drop)
    }

    /// Tells the pod's owner why it ends, and deletes it.
    async fn delete_evicted(
        &self,
        write: &WriteOptions,
        key: ObjectKey<'_>,
        mut options: DeleteOptions,
    ) -> Result<(), ApiError> {
        if !options.dry_run {
            let edit = |old: &Value, ctx: &Context| {
                check_preconditions(key.kind, old, &options)?;
                Ok(with_condition(old, &ctx.now))
            };
            let status = WriteOptions {
                subresource: "status".to_owned(),
                ..write.clone()
            };
            let pod = self.api.modify(key, Target::Status, &status, edit).await?;
            // Adding the condition has changed the version that the deletion must match.
            if let Some(version) = &mut options.resource_version {
                typed::metadata(&pod).resource_version().clone_into(version);
            }
        }
        self.api.delete(key, &options, write).await.map(drop)
    }
}

fn with_condition(pod: &Value, now: &str) -> Value {
    let mut pod = pod.clone();
    let all = core_v1::Pod::of(&pod).status().conditions().iter();
    let others = all.filter(|it| !PodConditionType::DisruptionTarget.is(it.type_()));
    let mut conditions: Vec<Value> = others.map(|it| it.json().clone()).collect();
    conditions.push(json!({
        "type": "DisruptionTarget", "status": "True", "lastProbeTime": null, "lastTransitionTime": now,
        "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
    }));
    core_v1::Pod::edit(&mut pod)
        .status()
        .create()
        .conditions()
        .set_items(conditions);
    pod
}
