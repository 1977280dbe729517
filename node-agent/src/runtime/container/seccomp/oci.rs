//! A container's seccomp profile in the format of the OCI runtime specification, for other
//! runtimes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    ABIS, Action, DANGEROUS_SOCKETS, HARMLESS_PERSONALITIES, NEW_NAMESPACES, TERMINAL_INPUT,
    actions,
};
use crate::runtime::plan::{ContainerPlan, Seccomp};

/// `None` if the container runs unconfined.
pub(in crate::runtime::container) fn profile(
    plan: &ContainerPlan,
) -> serde_json::Result<Option<Value>> {
    match &plan.seccomp {
        _ if plan.privileged => Ok(None),
        Seccomp::Unconfined => Ok(None),
        Seccomp::Custom(json) => serde_json::from_str(json),
        Seccomp::RuntimeDefault => {
            let actions = actions(plan.capabilities);
            let names = ABIS
                .iter()
                .flat_map(|abi| (abi.calls)())
                .map(|(_, name)| name);
            let calls: BTreeMap<_, _> = names
                .map(|name| (name, *actions.get(name).unwrap_or(&Action::Unknown)))
                .collect();
            let rules: Vec<_> = calls
                .into_iter()
                .flat_map(|(name, action)| rules(name, action))
                .collect();

            let architectures = ABIS.map(|abi| abi.name);
            Ok(Some(
                json!({"defaultAction": "SCMP_ACT_ERRNO", "architectures": architectures, "syscalls": rules}),
            ))
        }
    }
}

/// Matches the arguments that equal `value` in the bits of `mask`.
struct Pattern {
    mask: u32,
    value: u32,
}

fn rules(name: &str, action: Action) -> Vec<Value> {
    let only = |values: &[u32]| {
        values
            .iter()
            .map(|value| Pattern {
                mask: u32::MAX,
                value: *value,
            })
            .collect()
    };

    let (index, allowed) = match action {
        Action::Deny => return Vec::new(),
        Action::Allow => return vec![json!({"names": [name], "action": "SCMP_ACT_ALLOW"})],
        Action::Unknown => {
            return vec![
                json!({"names": [name], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS}),
            ];
        }
        Action::CloneWithoutNewNamespaces => (
            0,
            vec![Pattern {
                mask: NEW_NAMESPACES.cast_unsigned(),
                value: 0,
            }],
        ),
        Action::HarmlessPersonality => (0, only(HARMLESS_PERSONALITIES)),
        Action::IoctlWithoutTerminalInput => (1, all_but(TERMINAL_INPUT)),
        Action::HarmlessSocket => (0, all_but(DANGEROUS_SOCKETS)),
    };

    let allow = |Pattern { mask, value }| {
        // For this operator, `value` is the mask and `valueTwo` the expected result.
        let condition =
            json!({"index": index, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value});
        json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [condition]})
    };
    allowed.into_iter().map(allow).collect()
}

/// The shortest prefixes that no denied value has. The format cannot say "neither this nor that".
fn all_but(denied: &[u32]) -> Vec<Pattern> {
    let differs_at = |value: u32, bit: u32| Pattern {
        mask: u32::MAX << bit,
        value: (value >> bit ^ 1) << bit,
    };
    let prefixes = denied
        .iter()
        .flat_map(|value| (0..u32::BITS).map(move |bit| differs_at(*value, bit)));
    prefixes
        .filter(|prefix| {
            denied
                .iter()
                .all(|value| value & prefix.mask != prefix.value)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patterns_match_all_but_the_denied_values() {
        let patterns = all_but(TERMINAL_INPUT);
        let is_denied = |value: &u32| {
            patterns
                .iter()
                .all(|pattern| value & pattern.mask != pattern.value)
        };
        assert_eq!(
            Vec::from_iter((0..0x6000).chain([0x8000_5412, u32::MAX]).filter(is_denied)),
            TERMINAL_INPUT
        );
    }
}
