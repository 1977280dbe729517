//! Tells a user who has to install things what is missing, in the terms of their distribution.

use super::Need;
use crate::process::on_path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Distribution {
    Debian,
    Fedora,
    Arch,
    Other,
}

/// What the demonstration needs: Debian's packages, Fedora's and Arch's.
const PACKAGES: [[&str; 3]; 4] = [
    ["g++", "gcc-c++", "gcc"],
    ["make", "make", "make"],
    ["libclang-dev", "clang-devel", "clang"],
    [super::KUBECTL.package, "kubernetes-client", "kubectl"],
];

impl Distribution {
    pub(super) fn here() -> Self {
        let managers = [
            ("apt-get", Self::Debian),
            ("dnf", Self::Fedora),
            ("pacman", Self::Arch),
        ];
        let found = managers
            .into_iter()
            .find(|(manager, _)| on_path(manager).is_some());
        found.map_or(Self::Other, |(_, distribution)| distribution)
    }

    /// `sysctl` is the setting that would allow user namespaces.
    pub(super) fn advice(self, missing: &[&Need], sysctl: Option<&str>) -> String {
        let mut text = "these are missing:".to_owned();
        let mut packages = Vec::new();
        for need in missing {
            text += &format!("\n  - {}", need.what);
            match self.package(need) {
                Some(package) => packages.push(package),
                None => text += &format!(" [on Debian: {}]", need.package),
            }
        }
        if sysctl.is_some() {
            text += "\n  - user namespaces, in which pods run without root";
        }

        let install = self.installer().filter(|_| !packages.is_empty());
        let commands = [
            install.map(|installer| format!("{installer} {}", packages.join(" "))),
            sysctl.map(|setting| format!("sysctl {setting}")),
        ];
        if commands.iter().any(Option::is_some) {
            text += "\nTo get them:";
        }
        text.extend(
            commands
                .iter()
                .flatten()
                .map(|command| format!("\n  sudo {command}")),
        );
        text
    }

    fn package(self, need: &Need) -> Option<&'static str> {
        let row = PACKAGES.iter().find(|[debian, ..]| *debian == need.package);
        match self {
            Self::Debian => Some(need.package),
            Self::Fedora => row.map(|[_, fedora, _]| *fedora),
            Self::Arch => row.map(|[.., arch]| *arch),
            Self::Other => None,
        }
    }

    fn installer(self) -> Option<&'static str> {
        match self {
            Self::Debian => Some("apt-get install"),
            Self::Fedora => Some("dnf install"),
            Self::Arch => Some("pacman -S"),
            Self::Other => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::{BUSYBOX, COMPILERS, KUBECTL};

    #[test]
    fn one_message_has_all_that_the_demonstration_lacks() {
        let missing: Vec<&Need> = COMPILERS.iter().chain([&KUBECTL]).collect();

        for (distribution, expected) in [
            (
                Distribution::Debian,
                "sudo apt-get install g++ make libclang-dev debootstrap ",
            ),
            (
                Distribution::Fedora,
                "sudo dnf install gcc-c++ make clang-devel kubernetes-client\n",
            ),
            (
                Distribution::Arch,
                "sudo pacman -S gcc make clang kubectl\n",
            ),
            (Distribution::Other, "- make [on Debian: make]\n"),
        ] {
            let advice = distribution.advice(&missing, Some("a.b=0"));
            assert!(
                advice.contains(expected) && advice.ends_with("sudo sysctl a.b=0"),
                "{advice}"
            );
        }
    }

    #[test]
    fn a_package_whose_name_is_not_known_is_in_no_command() {
        let advice = Distribution::Fedora.advice(&[&BUSYBOX], None);

        assert!(advice.ends_with("[on Debian: busybox-static]"), "{advice}");
    }
}
