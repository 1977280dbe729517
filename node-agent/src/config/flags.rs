//! Parses the values of the agent's flags, in the kubelet's syntax.
//!
//! The API server would refuse a bad label or taint too, but the agent would retry its registration
//! forever.

use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::jiff::SignedDuration;
use kontiki_rules::names::{label_value, qualified_name};
use kontiki_rules::node_labels::is_agent_label;

use crate::runtime::limits::PIDS_UNLIMITED;
use crate::spec::quantity;

/// A part of the machine that pods cannot request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reserved {
    pub resource: String,
    /// Bytes, process ids, or thousandths of a core.
    pub amount: i64,
}

/// `KEY=VALUE`
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_and_value(text)?;
    if is_agent_label(&key) {
        Ok((key, value))
    } else {
        Err("a node cannot give itself this label: use `kubectl label node`".to_owned())
    }
}

/// `KEY[=VALUE]:EFFECT`
pub fn taint(text: &str) -> Result<Taint, String> {
    let Some((rest, effect @ ("NoSchedule" | "PreferNoSchedule" | "NoExecute"))) =
        text.split_once(':')
    else {
        return Err("it must end in :NoSchedule, :PreferNoSchedule or :NoExecute".to_owned());
    };

    let (key, value) = key_and_value(rest)?;
    Ok(Taint {
        key,
        value: Some(value).filter(|value| !value.is_empty()),
        effect: effect.to_owned(),
        time_added: None,
    })
}

/// `RESOURCE=QUANTITY`
pub fn reserved(text: &str) -> Result<Reserved, String> {
    let (resource, amount) = match text.split_once('=') {
        Some((resource @ "cpu", amount)) => (resource, quantity::milli(amount)),
        Some((resource @ ("memory" | "ephemeral-storage" | "pid"), amount)) => {
            (resource, quantity::units(amount))
        }
        _ => return Err("it must start with cpu=, memory=, ephemeral-storage= or pid=".to_owned()),
    };

    let amount = amount
        .filter(|amount| *amount >= 0)
        .ok_or("expected a quantity such as 500m or 1Gi")?;
    Ok(Reserved {
        resource: resource.to_owned(),
        amount,
    })
}

/// A limit on processes. Zero or less is none.
pub fn pids(text: &str) -> Result<u64, String> {
    let count: i64 = text
        .parse()
        .map_err(|_| "expected a number, or -1 for no limit")?;
    Ok(if count > 0 {
        count.unsigned_abs().min(PIDS_UNLIMITED)
    } else {
        PIDS_UNLIMITED
    })
}

/// A quantity of bytes, more than zero.
pub fn size(text: &str) -> Result<u64, String> {
    let bytes = quantity::units(text)
        .filter(|bytes| *bytes > 0)
        .ok_or("expected a size such as 10Mi")?;
    Ok(bytes.unsigned_abs())
}

/// Go's forms, such as `90s` or `1h30m`, and others such as `5min`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let other = || Duration::try_from(text.parse::<SignedDuration>().ok()?).ok();
    let parsed = kontiki_encodings::duration::parse(text).ok().or_else(other);
    parsed.ok_or_else(|| "expected a duration such as 2m".to_owned())
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    qualified_name(key)
        .or(label_value(value))
        .map_or(Ok((key.to_owned(), value.to_owned())), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_values_are_refused() {
        assert_eq!(label("=a").unwrap_err(), qualified_name("").unwrap());
        assert_eq!(label("a=b c").unwrap_err(), label_value("b c").unwrap());
        let role = label("node-role.kubernetes.io/worker=");
        assert!(role.unwrap_err().contains("cannot give itself"));
        assert_eq!(taint(":NoSchedule").err(), qualified_name(""));

        for text in ["a=b", "a:Never"] {
            assert!(taint(text).unwrap_err().contains("must end in"));
        }
        for text in ["cpu", "gpu=1"] {
            assert!(reserved(text).unwrap_err().contains("must start with"));
        }
        for text in ["cpu=-1", "memory=much"] {
            assert!(reserved(text).unwrap_err().contains("expected a quantity"));
        }
    }

    #[test]
    fn limits_are_parsed() {
        assert_eq!(
            ["100", "-1", "0", "99999999"].map(|text| pids(text).unwrap()),
            [100, 4 << 20, 4 << 20, 4 << 20]
        );
        assert_eq!(
            ["1Ki", "0", "much"].map(|text| size(text).ok()),
            [Some(1024), None, None]
        );
        let seconds = ["0", "2m0s", ".5h60m", "-1s", "5"]
            .map(|text| duration(text).ok().map(|found| found.as_secs()));
        assert_eq!(seconds, [Some(0), Some(120), Some(5400), None, None]);
    }
}
