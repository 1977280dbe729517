//! Chooses the image for this machine from an index, whatever the order of its entries.
//!
//! Like containerd, it prefers the baseline of the architecture, so that all nodes of a cluster run
//! the same image. A variant for newer CPUs is chosen only if there is no baseline and this CPU can
//! run it. 32-bit images come last.

use std::fmt;

use serde::Deserialize;

use super::oci::{Descriptor, arch};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Machine {
    architecture: &'static str,
    /// The microarchitecture level of x86-64, from 1 to 4.
    level: usize,
}

impl Machine {
    pub(super) fn this() -> Self {
        Self {
            architecture: arch(),
            level: level(),
        }
    }

    /// The best entry. One without a platform is assumed to run anywhere.
    pub(super) fn choose(self, entries: Vec<Descriptor>) -> Result<Descriptor, String> {
        let offered: Vec<String> = entries
            .iter()
            .flat_map(|entry| &entry.platform)
            .map(Platform::to_string)
            .collect();

        let rank = |entry: &Descriptor| {
            entry
                .platform
                .as_ref()
                .map_or(Some(usize::MAX), |its| self.rank(its))
        };
        let ranked = entries
            .into_iter()
            .filter_map(|entry| Some((rank(&entry)?, entry)));
        ranked
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, entry)| entry)
            .ok_or_else(|| {
                let offered = super::registry::excerpt(&offered.join(", "));
                format!(
                    "no match for platform linux/{} in the index, which has: {offered}",
                    self.architecture
                )
            })
    }

    /// Whether the platform is of this architecture, and runs on this CPU.
    pub(super) fn is_native(self, platform: &Platform) -> bool {
        self.rank(platform).is_some() && platform.normalized().0 == self.architecture
    }

    /// Whether the platform is given, and needs an emulator or another CPU.
    pub(super) fn is_foreign(self, platform: &Platform) -> bool {
        !platform.architecture.is_empty() && self.rank(platform).is_none()
    }

    /// Lower is better; `None` does not run here.
    fn rank(self, platform: &Platform) -> Option<usize> {
        let mut wanted = vec![(self.architecture, "")];
        match self.architecture {
            "amd64" => {
                wanted.extend(
                    ["v2", "v3", "v4"]
                        .map(|variant| ("amd64", variant))
                        .into_iter()
                        .take(self.level - 1),
                );
                wanted.push(("386", ""));
            }
            "arm64" => wanted.extend(["v8", "v7", "v6", "v5"].map(|variant| ("arm", variant))),
            _ => {}
        }

        let is_linux = platform.os.is_empty() || platform.os.eq_ignore_ascii_case("linux");
        let (architecture, variant) = platform.normalized();
        wanted
            .iter()
            .position(|each| is_linux && each.0 == architecture && each.1 == variant)
    }
}

impl Platform {
    /// Architecture and variant in Go's spelling. The baseline of a 64-bit architecture has no
    /// variant.
    fn normalized(&self) -> (String, String) {
        let architecture = self.architecture.to_ascii_lowercase();
        let variant = self
            .variant
            .as_deref()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let (architecture, number) = match (architecture.as_str(), variant.trim_start_matches('v'))
        {
            ("amd64" | "x86_64" | "x86-64", "1") => ("amd64", ""),
            ("x86_64" | "x86-64", number) => ("amd64", number),
            ("arm64" | "aarch64", "8" | "8.0") => ("arm64", ""),
            ("aarch64", number) => ("arm64", number),
            ("i386", _) => ("386", ""),
            ("armhf", _) | ("arm", "") => ("arm", "7"),
            ("armel", _) => ("arm", "6"),
            other => other,
        };

        (
            architecture.to_owned(),
            if number.is_empty() {
                String::new()
            } else {
                format!("v{number}")
            },
        )
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant
            .iter()
            .filter(|variant| !variant.is_empty())
            .try_for_each(|variant| write!(f, "/{variant}"))
    }
}

/// Returns the level of the CPU, as the x86-64 psABI defines the levels.
#[cfg(target_arch = "x86_64")]
fn level() -> usize {
    macro_rules! has {
        ($($feature:tt),*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
    }
    let steps = [
        has!("cmpxchg16b", "popcnt", "sse3", "ssse3", "sse4.1", "sse4.2"),
        has!(
            "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "lzcnt", "movbe", "xsave"
        ),
        has!("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
    ];
    1 + steps.into_iter().take_while(|has| *has).count()
}

#[cfg(not(target_arch = "x86_64"))]
fn level() -> usize {
    1
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `offered` has `os/architecture[/variant]`, or `-` for an entry without a platform.
    fn choose(architecture: &'static str, level: usize, offered: &str) -> String {
        let names: Vec<&str> = offered.split(' ').collect();
        let entries = names.iter().enumerate().map(|(at, name)| {
            let parts: Vec<&str> = name.split('/').collect();
            let platform = parts
                .get(1)
                .map(|its| json!({"os": parts[0], "architecture": its, "variant": parts.get(2)}));
            let entry =
                json!({"digest": crate::image::digest::of(b""), "size": at, "platform": platform});
            serde_json::from_value(entry).unwrap()
        });
        let chosen = Machine {
            architecture,
            level,
        }
        .choose(entries.collect());
        chosen.map_or_else(|error| error, |entry| names[entry.size as usize].to_owned())
    }

    #[test]
    fn the_baseline_is_preferred_and_no_variant_exceeds_the_cpu() {
        for (architecture, level, offered, expected) in [
            (
                "amd64",
                4,
                "linux/amd64/v3 linux/386 linux/amd64",
                "linux/amd64",
            ),
            (
                "amd64",
                4,
                "- windows/amd64 unknown/unknown linux/x86_64/v1",
                "linux/x86_64/v1",
            ),
            (
                "amd64",
                3,
                "linux/386 linux/amd64/v4 linux/amd64/v3",
                "linux/amd64/v3",
            ),
            ("amd64", 2, "linux/amd64/v3 linux/386", "linux/386"),
            ("amd64", 1, "linux/arm64 -", "-"),
            (
                "arm64",
                1,
                "linux/arm/v7 linux/arm64/v9 linux/arm64/v8",
                "linux/arm64/v8",
            ),
            (
                "arm64",
                1,
                "linux/arm/v6 linux/arm linux/amd64",
                "linux/arm",
            ),
        ] {
            assert_eq!(choose(architecture, level, offered), expected, "{offered}");
        }
        assert_eq!(
            choose("amd64", 2, "linux/amd64/v3 linux/arm64"),
            "no match for platform linux/amd64 in the index, which has: linux/amd64/v3, linux/arm64"
        );
    }
}
