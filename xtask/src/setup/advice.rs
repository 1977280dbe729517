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

/// The names of one package in each distribution.
struct Package {
    debian: &'static str,
    fedora: &'static str,
    arch: &'static str,
}

/// The packages that the demonstration needs.
const PACKAGES: &[Package] = &[
    Package {
        debian: "g++",
        fedora: "gcc-c++",
        arch: "gcc",
    },
    Package {
        debian: "make",
        fedora: "make",
        arch: "make",
    },
    Package {
        debian: "libclang-dev",
        fedora: "clang-devel",
        arch: "clang",
    },
    Package {
        debian: super::KUBECTL.package,
        fedora: "kubernetes-client",
        arch: "kubectl",
    },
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

    /// Lists what is `missing`, and the commands that get it. `sysctl` is the setting that would allow
    /// user namespaces, if they are not allowed.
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

        let mut commands = Vec::new();
        if let Some(installer) = self.installer()
            && !packages.is_empty()
        {
            commands.push(format!("{installer} {}", packages.join(" ")));
        }
        commands.extend(sysctl.map(|setting| format!("sysctl {setting}")));

        if !commands.is_empty() {
            text += "\nTo get them:";
        }
        for command in commands {
            text += &format!("\n  sudo {command}");
        }
        text
    }

    fn package(self, need: &Need) -> Option<&'static str> {
        let known = PACKAGES.iter().find(|it| it.debian == need.package);
        match self {
            Self::Debian => Some(need.package),
            Self::Fedora => known.map(|package| package.fedora),
            Self::Arch => known.map(|package| package.arch),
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
