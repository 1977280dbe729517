//! The Lease with which `kontiki upgrade` keeps other upgrades out, and what it tells an operator.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;
use kube::{Api, ResourceExt as _};

use super::report::{Problem, warning};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "kontiki-upgrade";
/// A command that has not renewed the Lease for this long has ended.
pub const DURATION: Duration = Duration::from_secs(15);

/// This annotation names the release that is being installed.
pub const RELEASE: &str = "kontiki/release";
/// This annotation names the machine whose turn it is. It appears with the first restart, so the
/// backup that the command saves before does not hold an unfinished upgrade.
pub const MACHINE: &str = "kontiki/machine";

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the upgrade that is under way or was abandoned, if the API has one.
pub async fn find(api: Option<kube::Config>) -> Option<Problem> {
    let leases = Api::<Lease>::namespaced(super::survey::client(api?).ok()?, NAMESPACE);
    let lease = tokio::time::timeout(TIMEOUT, leases.get(NAME)).await;
    problem(&lease.ok()?.ok()?, Timestamp::now())
}

pub fn holder(lease: &Lease) -> Option<&str> {
    lease.spec.as_ref()?.holder_identity.as_deref()
}

pub fn renewed_at(lease: &Lease) -> Option<Timestamp> {
    Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)
}

fn problem(lease: &Lease, now: Timestamp) -> Option<Problem> {
    let machine = lease.annotations().get(MACHINE)?;
    let release = lease.annotations().get(RELEASE)?;

    let is_fresh = renewed_at(lease).is_some_and(|at| now - DURATION < at);
    Some(match holder(lease).filter(|_| is_fresh) {
        Some(holder) => warning(
            format!("an upgrade to {release} is under way, now at {machine}, run by {holder}"),
            "wait for its end",
        ),
        None => warning(
            format!("an upgrade to {release} was abandoned at {machine}, which may restart again"),
            format!(
                "run `kontiki upgrade` again, or with --rollback; to leave the machines as they \
                 are, run `kubectl delete lease --namespace {NAMESPACE} {NAME}`"
            ),
        ),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn message(annotations: &Value, holder: Option<&str>, now: &str) -> Option<String> {
        let lease = json!({
            "metadata": {"annotations": annotations},
            "spec": {"holderIdentity": holder, "renewTime": "2030-01-01T00:00:00.000000Z"},
        });
        let now = format!("2030-01-01T00:00:{now}Z").parse().unwrap();
        problem(&serde_json::from_value(lease).unwrap(), now).map(|problem| problem.message)
    }

    #[test]
    fn an_upgrade_is_abandoned_once_its_lease_is_released_or_expired() {
        let begun = json!({RELEASE: "1.0.0", MACHINE: "m1"});

        let fresh = message(&begun, Some("ann"), "14").unwrap();
        assert!(
            fresh.ends_with("under way, now at m1, run by ann"),
            "{fresh}"
        );
        for (holder, now) in [(Some("ann"), "16"), (None, "01")] {
            assert!(message(&begun, holder, now).unwrap().contains("abandoned"));
        }
    }

    #[test]
    fn a_command_that_has_restarted_nothing_is_no_problem() {
        assert_eq!(message(&json!({}), Some("ann"), "59"), None);
    }
}
