//! Parses `--feature-gates=Name=true,Other=false`.

use std::collections::BTreeMap;

use super::ConfigError;
use super::flags::Class;
use super::values::{Values, parse_bool};
pub use crate::gates::{FeatureGates, KNOWN};

impl FeatureGates {
    /// # Errors
    /// An unknown gate, or a value that is not a boolean.
    pub fn from_values(values: &Values) -> Result<Self, ConfigError> {
        let mut set = BTreeMap::new();
        // With repetitions, of which the last one counts.
        let settings = values.text("feature-gates").split(',').map(str::trim);
        for setting in settings.filter(|setting| !setting.is_empty()) {
            let Some((name, value)) = setting.split_once('=') else {
                return Err(ConfigError(format!("missing bool value for {setting}")));
            };
            let Some((name, ..)) = KNOWN.iter().find(|(known, ..)| *known == name.trim()) else {
                return Err(ConfigError(format!("unrecognized feature gate: {name}")));
            };
            let is_enabled = parse_bool(value.trim()).map_err(|error| {
                ConfigError(format!("invalid value of {name}={value}, err: {error}"))
            })?;
            set.insert(*name, is_enabled);
        }

        // The flags that the gates replaced.
        for (flag, given) in values.given() {
            if let Class::GateAlias(gate) = flag.class
                && set.insert(gate, values.bool(flag.name)).is_some()
            {
                return Err(ConfigError(format!(
                    "cannot specify both flags: --{}={} and --feature-gates={gate}, please just use --feature-gates",
                    flag.name, given.text
                )));
            }
        }

        let gates = Self(set);
        if gates.is_enabled("LeaseCheckpointPersist") && !gates.is_enabled("LeaseCheckpoint") {
            return Err(ConfigError(
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into(),
            ));
        }
        Ok(gates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags;
    use crate::config::values::Origin;

    fn gates(flag: &str, text: &str) -> Result<FeatureGates, String> {
        all_gates(&[(flag, text)])
    }

    fn all_gates(given: &[(&str, &str)]) -> Result<FeatureGates, String> {
        let mut values = Values::default();
        for (flag, text) in given {
            values
                .set(flags::find(flag).unwrap(), text, Origin::CommandLine)
                .unwrap();
        }
        FeatureGates::from_values(&values).map_err(|error| error.to_string())
    }

    #[test]
    fn a_gate_is_set_by_name_by_stage_or_by_its_old_flag() {
        let defaults = FeatureGates::default();
        assert!(
            !defaults.is_enabled("CompactHashCheck") && defaults.is_enabled("FastLeaseKeepAlive")
        );

        let set = gates(
            "feature-gates",
            "PriorityRequest=false,AllAlpha=true,AllBeta=false",
        )
        .unwrap();
        assert!(set.is_enabled("CompactHashCheck") && !set.is_enabled("FastLeaseKeepAlive"));
        assert!(
            set.is_disabled_by_name("PriorityRequest")
                && !set.is_disabled_by_name("FastLeaseKeepAlive")
        );
        assert!(
            gates("experimental-initial-corrupt-check", "true")
                .unwrap()
                .is_enabled("InitialCorruptCheck")
        );
    }

    #[test]
    fn unknown_gates_and_values_are_refused() {
        for (text, reason) in [
            ("Nonsense=true", "unrecognized feature gate: Nonsense"),
            ("PriorityRequest", "missing bool value for PriorityRequest"),
            (
                "PriorityRequest=x",
                "invalid value of PriorityRequest=x, err: parse error",
            ),
        ] {
            assert_eq!(gates("feature-gates", text).unwrap_err(), reason);
        }
    }

    #[test]
    fn contradictory_gates_are_refused() {
        let both = [
            ("feature-gates", "CompactHashCheck=true"),
            ("experimental-compact-hash-check-enabled", "true"),
        ];
        let error = all_gates(&both).unwrap_err();
        assert!(
            error.starts_with(
                "cannot specify both flags: --experimental-compact-hash-check-enabled=true"
            ),
            "{error}"
        );

        let error = gates("feature-gates", "LeaseCheckpointPersist=true").unwrap_err();
        assert!(
            error.contains("requires enabling feature gate LeaseCheckpoint"),
            "{error}"
        );
    }
}
