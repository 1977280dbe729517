//! What a suite needs from the machine, and xtask cannot install.

use crate::process::on_path;
use crate::setup;

#[derive(Clone, Copy, PartialEq)]
pub enum Need {
    Root,
    Go,
    Node,
    Micromamba,
    /// Debian's packages, from which the suite makes images or machines.
    Apt,
    X86,
}

impl Need {
    pub fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Go => "Go",
            Self::Node => "Node.js",
            Self::Micromamba => "micromamba",
            Self::Apt => "apt",
            Self::X86 => "x86-64",
        }
    }

    pub fn is_met(self) -> bool {
        match self {
            Self::Root => setup::is_root(),
            Self::Go => on_path("go").is_some(),
            Self::Node => on_path("npm").is_some(),
            Self::Micromamba => on_path("micromamba").is_some(),
            Self::Apt => on_path("apt-get").is_some(),
            Self::X86 => std::env::consts::ARCH == "x86_64",
        }
    }
}

/// Names all needs that are not met.
pub fn missing(needs: &[Need], is_met: impl Fn(Need) -> bool) -> Option<String> {
    let unmet = needs.iter().filter(|need| !is_met(**need));
    let names: Vec<&str> = unmet.map(|need| need.name()).collect();
    (!names.is_empty()).then(|| names.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_is_missing_is_named_at_once() {
        let needs = [Need::Root, Need::Go, Need::Micromamba];

        let with_go = missing(&needs, |need| need == Need::Go);
        assert_eq!(with_go.as_deref(), Some("root and micromamba"));
        assert_eq!(missing(&needs, |_| true), None);
    }
}
