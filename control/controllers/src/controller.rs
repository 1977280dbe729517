//! The interface of controllers.

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::resource::Key;

use super::cluster::{Changed, Cluster};
use super::plan::{Attempt, Plan};

/// A controller maps changes to keys, and a key to a plan. All functions are pure.
pub trait Controller: Send + Sync {
    /// Name of the controller in logs, and of its service account in `kube-system`.
    fn name(&self) -> &'static str;

    /// What selects it in [`run_only`](crate::run_only), since controllers may share a name.
    fn selection_name(&self) -> &'static str {
        self.name()
    }

    /// Adds the keys to reconcile after a change, which `cluster` already contains.
    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>);

    /// Whether the keys of a change may be held during a [burst](super::burst). What a user asks
    /// for should not be.
    fn can_wait(&self, _changed: &Changed) -> bool {
        false
    }

    /// Decides what to do about a key, whose object may no longer exist.
    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan;
}
