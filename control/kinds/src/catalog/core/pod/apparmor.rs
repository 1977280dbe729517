//! Keeps a pod's AppArmor annotations as they were admitted.
//!
//! Nodes read them at each start of a container, and pod security does not check an update of
//! metadata.

use std::collections::BTreeSet;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;

const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

pub(super) fn changes<'a>(new: core_v1::Pod<'a>, old: core_v1::Pod<'a>) -> Vec<FieldError> {
    let new = new.metadata().annotations();
    let old = old.metadata().annotations();
    let keys = old.keys().chain(new.keys());
    let changed: BTreeSet<_> = keys
        .filter(|key| key.starts_with(PREFIX) && old.get(key) != new.get(key))
        .collect();

    let error = |key| {
        let detail = if old.contains_key(key) {
            "may not remove or update AppArmor annotations"
        } else {
            "may not add AppArmor annotations"
        };
        FieldError::forbidden(format!("metadata.annotations[{key}]"), detail)
    };
    changed.into_iter().map(error).collect()
}
