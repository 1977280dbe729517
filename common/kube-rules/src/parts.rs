//! The built-in parts that `--disable` turns off, so that other programs can take their place.
//!
//! Servers keep the list among the cluster's settings. A node agent asks for it when it starts.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// Where servers answer with the text of [`Disabled`].
pub const PATH: &str = "/kontiki/v1/disabled";
/// Where servers answer with their `--cluster-domain`, or an empty text without one.
pub const DOMAIN_PATH: &str = "/kontiki/v1/cluster-domain";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Dns,
    /// Ingresses, together with the Gateway API.
    Ingress,
    LoadBalancer,
    LocalStorage,
    Metrics,
    NetworkPolicy,
    ServiceProxy,
}

impl Part {
    pub const ALL: [Self; 7] = [
        Self::Dns,
        Self::Ingress,
        Self::LoadBalancer,
        Self::LocalStorage,
        Self::Metrics,
        Self::NetworkPolicy,
        Self::ServiceProxy,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Dns => "dns",
            Self::Ingress => "ingress",
            Self::LoadBalancer => "load-balancer",
            Self::LocalStorage => "local-storage",
            Self::Metrics => "metrics",
            Self::NetworkPolicy => "network-policy",
            Self::ServiceProxy => "service-proxy",
        }
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL
            .into_iter()
            .find(|part| part.name() == name.trim());
        found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// The parts that are disabled. As text, they are sorted and separated by commas, so that equal
/// sets have equal flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disabled(BTreeSet<Part>);

impl Disabled {
    /// Skips the parts of a newer release.
    pub fn from_text(text: &str) -> Self {
        text.split(',').flat_map(str::parse).collect()
    }

    pub fn contains(&self, part: Part) -> bool {
        self.0.contains(&part)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<Part> for Disabled {
    fn from_iter<I: IntoIterator<Item = Part>>(parts: I) -> Self {
        Self(parts.into_iter().collect())
    }
}

impl fmt::Display for Disabled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|part| part.name())).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_repetition_and_unknown_parts_do_not_matter() {
        let disabled = Disabled::from_text("metrics,dns,later,metrics");
        assert_eq!(disabled.to_string(), "dns,metrics");
        assert!(Disabled::from_text("").is_empty());
    }
}
