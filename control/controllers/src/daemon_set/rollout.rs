//! Rolling updates of a DaemonSet: delete old pods first, or with `maxSurge`, start new ones next
//! to them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_informers::object::Object;

use super::{Changes, View};
use crate::pods::{self, Rounding};

/// How pods of old revisions are replaced.
enum Strategy<'a> {
    OnDelete,
    RollingUpdate {
        max_surge: Option<&'a IntOrString>,
        max_unavailable: Option<&'a IntOrString>,
    },
}

impl<'a> Strategy<'a> {
    fn of(view: &View<'a>) -> Self {
        let strategy = view.set.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        match strategy.and_then(|strategy| strategy.type_.as_deref()) {
            Some("OnDelete") => Self::OnDelete,
            _ => Self::RollingUpdate {
                max_surge: rolling.and_then(|rolling| rolling.max_surge.as_ref()),
                max_unavailable: rolling.and_then(|rolling| rolling.max_unavailable.as_ref()),
            },
        }
    }
}

fn desired(view: &View<'_>) -> i64 {
    i64::try_from(view.nodes.iter().filter(|(_, fit)| fit.starts).count()).unwrap_or(i64::MAX)
}

/// How many nodes may run an old and a new pod at once.
pub(crate) fn surge(view: &View<'_>) -> usize {
    let Strategy::RollingUpdate { max_surge, .. } = Strategy::of(view) else {
        return 0;
    };
    usize::try_from(pods::part_of(max_surge, desired(view), Rounding::Up)).unwrap_or(0)
}

/// The next pods to replace. All nodes have their pod already, if only an old one.
pub(crate) fn next(view: &View<'_>) -> Changes {
    let Strategy::RollingUpdate {
        max_unavailable, ..
    } = Strategy::of(view)
    else {
        return Changes::default();
    };
    match surge(view) {
        0 => {
            let limit = pods::part_of(max_unavailable, desired(view), Rounding::Up);
            delete_first(view, usize::try_from(limit.max(1)).unwrap_or(1))
        }
        surge => create_first(view, surge),
    }
}

/// The old and the new pod of a node that still run.
fn pair<'a>(
    view: &'a View<'_>,
    pods: &'a [Arc<Pod>],
) -> (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>) {
    let find = |updated| {
        pods.iter()
            .find(|pod| !pod.is_terminating() && view.is_updated(pod) == updated)
    };
    (find(false), find(true))
}

fn delete_first(view: &View<'_>, limit: usize) -> Changes {
    let mut unavailable = 0;
    let mut down = Vec::new();
    let mut candidates = Vec::new();
    for pods in view.pods.values() {
        match pair(view, pods) {
            (Some(old), None) if view.is_available(old) => candidates.push(Arc::clone(old)),
            (Some(old), None) => {
                unavailable += 1;
                down.push(Arc::clone(old));
            }
            (None, Some(new)) if view.is_available(new) => {}
            _ => unavailable += 1,
        }
    }

    // Old pods that are down anyway are replaced whatever the limit.
    candidates.truncate(limit.saturating_sub(unavailable));
    down.extend(candidates);
    Changes {
        delete: down,
        ..Changes::default()
    }
}

fn create_first(view: &View<'_>, limit: usize) -> Changes {
    let mut surging = 0;
    let mut down = Vec::new();
    let mut candidates = Vec::new();
    let mut available = 0;
    let mut without_successor = Vec::new();
    let mut changes = Changes::default();
    for (node, fit) in &view.nodes {
        let (old, new) = pair(view, view.pods_on(node.name()));
        available += i64::from(old.or(new).is_some_and(|pod| view.is_available(pod)));

        match (old, new) {
            (Some(old), None) if !fit.starts && view.is_available(old) => {
                without_successor.push(Arc::clone(old))
            }
            (Some(old), None) if !fit.starts => changes.delete.push(Arc::clone(old)),
            (Some(old), None) if view.is_available(old) => candidates.push(node.name().to_owned()),
            (Some(_), None) => down.push(node.name().to_owned()),
            (Some(old), Some(new)) if view.is_available(new) => {
                changes.delete.push(Arc::clone(old))
            }
            (Some(_), Some(_)) => surging += 1,
            (None, _) => {}
        }
    }

    // Where no new pod may start, the old one goes once enough are available without it.
    without_successor.truncate(usize::try_from(available - desired(view)).unwrap_or(0));
    changes.delete.extend(without_successor);

    // Nodes whose old pod is unavailable get a new one regardless of the limit.
    candidates.truncate(limit.saturating_sub(surging));
    down.extend(candidates);
    changes.create_on = down;
    changes
}
