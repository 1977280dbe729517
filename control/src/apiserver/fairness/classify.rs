//! Assigns requests to flows.

use kontiki_auth::authentication::user;
use kontiki_auth::authentication::user::{
    CONTROLLER_MANAGER, MASTERS, NODES, SCHEDULER, SERVICE_ACCOUNTS, UNAUTHENTICATED,
};
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_controllers::autoscaler;
use kontiki_kinds::catalog::User;

use super::{Flow, Level};

/// The service accounts of controllers.
const SYSTEM_ACCOUNTS: &str = "system:serviceaccounts:kube-system";

/// `None` for requests that never wait: health probes, measurements, and administrators, who need
/// access during an overload.
pub(crate) fn classify(user: &User, request: &Attributes<'_>) -> Option<Flow> {
    let is_in = |group: &str| user::is_in(user, group);
    if is_in(MASTERS) || is_probe(request) || is_measurement(user, request) {
        return None;
    }

    let is_controller =
        is_in(SYSTEM_ACCOUNTS) || [CONTROLLER_MANAGER, SCHEDULER].contains(&user.name.as_str());
    let level = if is_in(NODES) {
        if is_heartbeat(request) {
            Level::NodeHigh
        } else {
            Level::System
        }
    } else if is_controller {
        if is_lease(request) {
            Level::LeaderElection
        } else {
            Level::WorkloadHigh
        }
    } else if is_in(SERVICE_ACCOUNTS) {
        Level::WorkloadLow
    } else if is_in(UNAUTHENTICATED) {
        Level::CatchAll
    } else {
        Level::GlobalDefault
    };

    // All nodes renew their leases in one namespace.
    let namespace = if level == Level::NodeHigh {
        ""
    } else {
        written_namespace(request)
    };

    Some(Flow {
        level,
        user: user.name.clone(),
        namespace: namespace.to_owned(),
    })
}

fn written_namespace<'a>(request: &Attributes<'a>) -> &'a str {
    match request {
        Attributes::Resource(request) if !matches!(request.verb, "get" | "list" | "watch") => {
            request.namespace
        }
        _ => "",
    }
}

fn is_probe(request: &Attributes<'_>) -> bool {
    let Attributes::Path { path, .. } = request else {
        return false;
    };
    matches!(path.split('/').nth(1), Some("healthz" | "livez" | "readyz"))
}

/// The autoscaler's reads, which it limits itself. On seats, those to an adapter that hangs would
/// stall all controllers.
fn is_measurement(user: &User, request: &Attributes<'_>) -> bool {
    user.name.strip_prefix("system:serviceaccount:kube-system:") == Some(autoscaler::NAME)
        && matches!(request.verb(), "get" | "list")
}

/// Requests that keep a node ready.
fn is_heartbeat(request: &Attributes<'_>) -> bool {
    is_lease(request)
        || matches!(
            request,
            Attributes::Resource(ResourceRequest {
                group: "",
                resource: "nodes",
                ..
            })
        )
}

fn is_lease(request: &Attributes<'_>) -> bool {
    matches!(
        request,
        Attributes::Resource(ResourceRequest {
            group: "coordination.k8s.io",
            resource: "leases",
            ..
        })
    )
}
