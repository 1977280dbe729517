//! Which shared libraries a program needs, by the symbol versions that it names. The dynamic loader
//! refuses to start it with a library that lacks one.

use std::path::Path;

use super::Target;
use crate::process::{Failure, output};

/// The oldest system on which packages should run.
const BASELINE: &str = "RHEL 9";
/// The newest symbol versions of its glibc and of the libraries of GCC 11.
const BASELINE_VERSIONS: [(&str, &[u32]); 4] = [
    ("GLIBC", &[2, 34]),
    ("GLIBCXX", &[3, 4, 29]),
    ("CXXABI", &[1, 3, 13]),
    ("GCC", &[11, 0]),
];
/// Releases of GCC, each with the last numbers of its newest `GLIBCXX_3.4.` and `CXXABI_1.3.`.
const LIBSTDCXX: [(&str, u32, u32); 6] = [
    ("11", 29, 13),
    ("12", 30, 13),
    ("13", 31, 14),
    ("13.2", 32, 14),
    ("14", 33, 15),
    ("15", 34, 15),
];

/// Names such as `GLIBC_2.34`.
pub struct SymbolVersions(Vec<String>);

impl SymbolVersions {
    pub fn of(program: &Path, target: Target) -> Result<Self, Failure> {
        Ok(Self::parse(&output(
            target
                .tool("objdump")
                .env("LC_ALL", "C")
                .arg("--private-headers")
                .arg(program),
        )?))
    }

    /// The lines are `HASH FLAGS INDEX NAME`.
    fn parse(headers: &str) -> Self {
        let references = headers
            .split_once("Version References:")
            .map_or("", |(_, references)| references);
        let lines = references
            .lines()
            .filter(|line| line.trim_start().starts_with("0x"));
        Self(
            lines
                .filter_map(|line| line.split_whitespace().nth(3))
                .map(str::to_owned)
                .collect(),
        )
    }

    /// Formats the versions for `Depends` of a Debian package.
    pub fn depends(&self) -> String {
        let last = |family| {
            self.newest(family)
                .and_then(|numbers| numbers.get(2).copied())
                .unwrap_or(0)
        };
        let gcc = LIBSTDCXX
            .iter()
            .find(|(_, library, abi)| *library >= last("GLIBCXX") && *abi >= last("CXXABI"));
        let libstdcxx = match gcc {
            Some((release, ..)) => format!("libstdc++6 (>= {release})"),
            None => format!("libstdc++6 (>> {})", LIBSTDCXX[LIBSTDCXX.len() - 1].0),
        };

        // These two name their symbol versions after their releases.
        let at_least = |package: &str, family| {
            let numbers = self.newest(family).unwrap_or(vec![0]);
            format!(
                "{package} (>= {})",
                numbers
                    .iter()
                    .take(2)
                    .map(u32::to_string)
                    .collect::<Vec<_>>()
                    .join(".")
            )
        };
        [
            at_least("libc6", "GLIBC"),
            at_least("libgcc-s1", "GCC"),
            libstdcxx,
        ]
        .join(", ")
    }

    /// Fails if the program would not start on [`BASELINE`].
    pub fn check_baseline(&self) -> Result<(), Failure> {
        let is_there = |name: &str| {
            BASELINE_VERSIONS
                .iter()
                .any(|(family, newest)| numbers(name, family).is_some_and(|it| it[..] <= **newest))
        };
        let missing: Vec<_> = self
            .0
            .iter()
            .map(String::as_str)
            .filter(|name| !is_there(name))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the program does not start on {BASELINE}, whose libraries lack {}: build it there or on Debian 12",
            missing.join(", ")
        )))
    }

    fn newest(&self, family: &str) -> Option<Vec<u32>> {
        self.0.iter().filter_map(|name| numbers(name, family)).max()
    }
}

fn numbers(name: &str, family: &str) -> Option<Vec<u32>> {
    // Packed relocations came with this release.
    let name = name.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36");
    name.strip_prefix(family)?
        .strip_prefix('_')?
        .split('.')
        .map(|number| number.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needing(names: &str) -> SymbolVersions {
        let lines = String::from_iter(
            names
                .split(' ')
                .map(|name| format!("    0x069691b4 0x00 02 {name}\n")),
        );
        SymbolVersions::parse(&format!(
            "Version References:\n  required from libc.so.6:\n{lines}"
        ))
    }

    #[test]
    fn the_newest_symbol_versions_decide_what_a_package_depends_on() {
        let versions = needing(
            "GLIBC_2.34 GLIBC_2.4 GCC_4.2.0 GLIBCXX_3.4 GLIBCXX_3.4.29 GLIBCXX_3.4.9 CXXABI_1.3.13",
        );
        assert_eq!(
            versions.depends(),
            "libc6 (>= 2.34), libgcc-s1 (>= 4.2), libstdc++6 (>= 11)"
        );
        assert!(versions.check_baseline().is_ok());

        let versions = needing("GLIBC_2.34 GLIBC_ABI_DT_RELR GCC_3.0 GLIBCXX_3.4.30 CXXABI_1.3.15");
        assert_eq!(
            versions.depends(),
            "libc6 (>= 2.36), libgcc-s1 (>= 3.0), libstdc++6 (>= 14)"
        );
    }

    #[test]
    fn versions_that_the_baseline_lacks_are_named() {
        let failure = needing("GLIBC_2.34 GLIBC_2.35 GLIBCXX_3.4.30 ZLIB_1.2.0")
            .check_baseline()
            .err()
            .unwrap();
        assert!(
            failure
                .to_string()
                .contains("lack GLIBC_2.35, GLIBCXX_3.4.30, ZLIB_1.2.0:"),
            "{failure}"
        );
    }

    #[test]
    fn a_real_program_needs_glibc() {
        let versions = SymbolVersions::of(&std::env::current_exe().unwrap(), Target::Host)
            .ok()
            .unwrap();
        assert!(
            versions
                .newest("GLIBC")
                .is_some_and(|newest| newest >= vec![2, 17])
        );
    }
}
