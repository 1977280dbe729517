//! Evictions: deletions of pods that respect PodDisruptionBudgets.

use kontiki_rules::keywords::{ConditionStatus, Keyword, PodConditionType, PodPhase};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, meta_v1, policy_v1};
use serde_json::{Value, json};

use super::pod_disruption_budget::UnhealthyPodPolicy;
use crate::catalog::Context;
use crate::catalog::selector::LabelSelector;

/// Pending evictions of one budget; further ones are refused until the controller has confirmed
/// some.
const DISRUPTED_PODS_MAX: usize = 2000;

/// How a pod may be evicted.
#[derive(Debug, PartialEq)]
pub enum Eviction<'a> {
    /// The pod may be evicted without a budget.
    Free,
    /// The pod may be evicted without a budget, as long as it does not change.
    IfUnchanged { budget: Option<&'a Value> },
    /// [`spend`] has to accept it.
    Budgeted(&'a Value),
}

/// Decides by the pod's state and the budgets of its namespace.
///
/// # Errors
/// 500 if several budgets cover the pod.
pub fn decide<'a>(pod: &Value, budgets: &'a [Value]) -> Result<Eviction<'a>, ApiError> {
    let pod = core_v1::Pod::of(pod);
    let is_terminating = pod.metadata().deletion_timestamp().is_some();
    match PodPhase::parse(pod.status().phase()) {
        _ if is_terminating => return Ok(Eviction::Free),
        Some(PodPhase::Succeeded | PodPhase::Failed) => return Ok(Eviction::Free),
        // A pending pod may start meanwhile, and would then need the budget.
        Some(PodPhase::Pending) => return Ok(Eviction::IfUnchanged { budget: None }),
        Some(PodPhase::Running | PodPhase::Unknown) | None => {}
    }

    let mut covering = budgets
        .iter()
        .filter(|budget| covers(policy_v1::PodDisruptionBudget::of(budget), pod));
    let Some(budget) = covering.next() else {
        return Ok(Eviction::Free);
    };
    if covering.next().is_some() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(ApiError::new(500, "", why));
    }

    // A pod that is not ready serves nobody, so it may go without spending the budget.
    let status = policy_v1::PodDisruptionBudget::of(budget).status();
    let current = status.current_healthy();
    let desired = status.desired_healthy();
    let policy = policy_v1::PodDisruptionBudget::of(budget)
        .spec()
        .unhealthy_pod_eviction_policy();
    let is_unprotected =
        UnhealthyPodPolicy::AlwaysAllow.is(policy) || (current >= desired && desired > 0);
    if !is_ready(pod) && is_unprotected {
        Ok(Eviction::IfUnchanged {
            budget: Some(budget),
        })
    } else {
        Ok(Eviction::Budgeted(budget))
    }
}

fn covers(budget: policy_v1::PodDisruptionBudget<'_>, pod: core_v1::Pod<'_>) -> bool {
    let selector = budget.spec().selector();
    budget.metadata().namespace() == pod.metadata().namespace()
        && selector.is_present()
        && LabelSelector::of_object(selector.json())
            .is_some_and(|selector| selector.matches(|key| pod.metadata().labels().get(key)))
}

fn is_ready(pod: core_v1::Pod<'_>) -> bool {
    let mut conditions = pod.status().conditions().iter();
    conditions.any(|condition| {
        PodConditionType::Ready.is(condition.type_())
            && ConditionStatus::True.is(condition.status())
    })
}

/// The budget after the eviction of a pod.
///
/// # Errors
/// 429 if the budget is exhausted, 403 if it is in a bad state.
pub fn spend(budget: &Value, pod: &str, ctx: &Context) -> Result<Value, ApiError> {
    let budget = policy_v1::PodDisruptionBudget::of(budget);
    let name = budget.metadata().name();
    let status = budget.status();

    // The status was computed for an older spec, and may allow too much.
    if status.observed_generation() < budget.metadata().generation() {
        return Err(try_again(name));
    }

    let refused = |why: &str, detail: &str| {
        let error = ApiError::forbidden("policy", "poddisruptionbudget", name, why);
        caused(
            error,
            &format!(
                "The disruption budget {name} does not allow evicting pods currently: {detail}"
            ),
        )
    };
    if status.disruptions_allowed() < 0 {
        let why = "pdb disruptions allowed is negative";
        return Err(refused(why, why));
    }
    if status.disrupted_pods().len() > DISRUPTED_PODS_MAX {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(refused(
            why,
            "too many pending evictions not confirmed by PDB controller",
        ));
    }
    if status.disruptions_allowed() == 0 {
        return Err(caused(violated(0), &explanation(budget)));
    }

    let mut budget = budget.json().clone();
    let allowed = status.disruptions_allowed() - 1;
    let mut edited = policy_v1::PodDisruptionBudget::edit(&mut budget);
    let mut spent = edited.status();
    spent.disruptions_allowed().set(allowed);
    // Keeps the controller from counting the pod as healthy until it sees the deletion.
    spent.disrupted_pods().create().entry(pod).set(&ctx.now);
    if allowed == 0 {
        spent
            .conditions()
            .set_items(exhausted_conditions(status, &ctx.now));
    }
    Ok(budget)
}

/// The budget's conditions, with `DisruptionAllowed` set to false.
fn exhausted_conditions(status: policy_v1::PodDisruptionBudgetStatus<'_>, now: &str) -> Vec<Value> {
    let old = status.conditions();
    let position = old
        .iter()
        .position(|condition| condition.type_() == "DisruptionAllowed");
    let since = position
        .and_then(|at| old.get(at))
        .filter(|condition| ConditionStatus::False.is(condition.status()))
        .and_then(|condition| condition.last_transition_time());
    let new = json!({
        "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
        "observedGeneration": status.observed_generation(), "lastTransitionTime": since.unwrap_or(now),
    });

    let mut conditions = old.as_slice().to_vec();
    match position {
        Some(at) => conditions[at] = new,
        None => conditions.push(new),
    }
    conditions
}

fn explanation(budget: policy_v1::PodDisruptionBudget<'_>) -> String {
    let name = budget.metadata().name();
    let status = budget.status();
    let condition = status
        .conditions()
        .iter()
        .find(|condition| condition.type_() == "DisruptionAllowed");
    let (reason, message) =
        match condition.filter(|condition| ConditionStatus::False.is(condition.status())) {
            Some(condition) => (condition.reason(), condition.message()),
            None => ("", ""),
        };

    let current = status.current_healthy();
    let desired = status.desired_healthy();
    let refusal = format!("The disruption budget {name} does not allow evicting pods currently");
    match (reason, message) {
        ("SyncFailed", message) if !message.is_empty() => {
            format!("{refusal} because it failed sync: {message}")
        }
        _ if current <= desired => {
            format!(
                "The disruption budget {name} needs {desired} healthy pods and has {current} currently"
            )
        }
        (_, "") => refusal,
        (reason, message) => format!("{refusal} ({reason}): {message}"),
    }
}

/// The controller has not caught up with the budget, or the pod has changed meanwhile.
pub fn try_again(budget: &str) -> ApiError {
    caused(
        violated(10),
        &format!("The disruption budget {budget} is still being processed by the server."),
    )
}

fn violated(retry_after_s: u32) -> ApiError {
    let message = "Cannot evict pod as it would violate the pod's disruption budget.";
    let details = if retry_after_s > 0 {
        json!({"retryAfterSeconds": retry_after_s})
    } else {
        json!({})
    };
    ApiError {
        details: Some(details),
        ..ApiError::new(429, "TooManyRequests", message)
    }
}

fn caused(mut error: ApiError, message: &str) -> ApiError {
    let details = error.details.get_or_insert_with(|| json!({}));
    let cause = json!({"reason": "DisruptionBudget", "message": message});
    meta_v1::StatusDetails::edit(details)
        .causes()
        .set_items([cause]);
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(status: &Value) -> Value {
        json!({
            "metadata": {"name": "web", "namespace": "a", "generation": 2},
            "spec": {"selector": {"matchLabels": {"app": "web"}}},
            "status": status,
        })
    }

    fn pod(phase: &str, ready: &str) -> Value {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        json!({
            "metadata": {"name": "p", "namespace": "a", "labels": {"app": "web"}},
            "status": {"phase": phase, "conditions": conditions},
        })
    }

    #[test]
    fn only_running_pods_need_a_budget() {
        let exhausted = [budget(&json!({"currentHealthy": 1, "desiredHealthy": 2}))];
        let satisfied = [budget(&json!({"currentHealthy": 2, "desiredHealthy": 2}))];
        assert_eq!(
            decide(&pod("Succeeded", "False"), &exhausted),
            Ok(Eviction::Free)
        );
        assert_eq!(
            decide(&pod("Pending", "False"), &exhausted),
            Ok(Eviction::IfUnchanged { budget: None })
        );
        assert_eq!(decide(&pod("Running", "True"), &[]), Ok(Eviction::Free));
        assert_eq!(
            decide(&pod("Running", "True"), &satisfied),
            Ok(Eviction::Budgeted(&satisfied[0]))
        );
        assert_eq!(
            decide(&pod("Running", "False"), &exhausted),
            Ok(Eviction::Budgeted(&exhausted[0]))
        );

        let unready = decide(&pod("Running", "False"), &satisfied);
        assert_eq!(
            unready,
            Ok(Eviction::IfUnchanged {
                budget: Some(&satisfied[0])
            })
        );

        let two = [exhausted[0].clone(), satisfied[0].clone()];
        assert_eq!(decide(&pod("Running", "True"), &two).unwrap_err().code, 500);
    }

    #[test]
    fn a_budget_is_spent_until_it_is_exhausted() {
        let ctx = crate::catalog::testing::context();
        let full = budget(&json!({
            "observedGeneration": 2, "disruptionsAllowed": 1, "currentHealthy": 3, "desiredHealthy": 2,
        }));
        let spent = spend(&full, "p", &ctx).unwrap();
        assert_eq!(spent["status"]["disruptedPods"], json!({"p": ctx.now}));

        for (status, code, expected) in [
            (
                json!({"observedGeneration": 2, "currentHealthy": 2, "desiredHealthy": 2}),
                429,
                "The disruption budget web needs 2 healthy pods and has 2 currently",
            ),
            (
                json!({"observedGeneration": 1}),
                429,
                "The disruption budget web is still being processed by the server.",
            ),
            (
                json!({"observedGeneration": 2, "disruptionsAllowed": -1}),
                403,
                "The disruption budget web does not allow evicting pods currently: pdb disruptions allowed is negative",
            ),
        ] {
            let error = spend(&budget(&status), "p", &ctx).unwrap_err();
            let cause = &error.details.as_ref().unwrap()["causes"][0];
            assert_eq!(
                (error.code, &cause["reason"]),
                (code, &json!("DisruptionBudget"))
            );
            assert_eq!(cause["message"], expected);
        }
    }

    #[test]
    fn the_last_eviction_keeps_other_conditions() {
        let ctx = crate::catalog::testing::context();
        let other = json!({"type": "example.com/Audited", "status": "True"});
        let allowed = json!({"type": "DisruptionAllowed", "status": "True"});
        let exhausted = json!({
            "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": 2, "lastTransitionTime": ctx.now,
        });

        for old in [json!([other]), json!([other, allowed])] {
            let status =
                json!({"observedGeneration": 2, "disruptionsAllowed": 1, "conditions": old});
            let spent = spend(&budget(&status), "p", &ctx).unwrap();
            assert_eq!(spent["status"]["conditions"], json!([other, exhausted]));
        }
    }
}
