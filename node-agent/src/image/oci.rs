//! The OCI documents of an image, reduced to the fields that the agent reads: index, manifest,
//! configuration.
//!
//! Docker's own documents have the same fields. Pulls and imports share this module, so both accept
//! the same images.

use std::collections::BTreeMap;
use std::slice;

use kontiki_encodings::invalid::Invalid;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::ImageConfig;
use super::digest::Digest;
use super::limits::CONFIG_TEXT_BYTES_MAX;
use super::platform::{Machine, Platform};
use crate::go_json;

#[derive(Debug, Deserialize)]
pub(super) struct Index {
    pub(super) manifests: Vec<Descriptor>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    pub(super) layers: Vec<Descriptor>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) annotations: Option<BTreeMap<String, String>>,
    pub(super) platform: Option<Platform>,
}

impl Descriptor {
    /// Whether the image runs on this machine; assumed when the descriptor names no platform.
    pub(super) fn is_for_this_machine(&self) -> bool {
        self.platform
            .as_ref()
            .is_none_or(|platform| Machine::this().is_native(platform))
    }
}

/// This machine's architecture in GOARCH notation.
pub(super) fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The platform in an image's configuration, if it names one that this machine does not run.
pub(super) fn foreign_platform(config: &[u8]) -> Option<String> {
    let platform: Platform = go_json::from_slice(config).ok()?;
    Machine::this()
        .is_foreign(&platform)
        .then(|| platform.to_string())
}

#[derive(Deserialize)]
struct Configuration {
    rootfs: RootFs,
    config: Option<Execution>,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Digest>,
}

/// Docker writes `null` for fields that are not set.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Execution {
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
}

pub(super) struct ParsedConfig {
    pub(super) diff_ids: Vec<String>,
    pub(super) config: ImageConfig,
}

pub(super) fn parse_config(bytes: &[u8]) -> Result<ParsedConfig, Invalid> {
    let document: Configuration = go_json::from_slice(bytes).map_err(invalid)?;
    let execution = document.config.unwrap_or_default();
    let config = ImageConfig {
        env: execution.env.unwrap_or_default(),
        entrypoint: execution.entrypoint.unwrap_or_default(),
        cmd: execution.cmd.unwrap_or_default(),
        working_dir: execution.working_dir.unwrap_or_default(),
        user: execution.user.unwrap_or_default(),
        stop_signal: execution.stop_signal,
        volumes: execution.volumes.unwrap_or_default().into_keys().collect(),
    };
    check_texts(&config)?;

    let diff_ids = document
        .rootfs
        .diff_ids
        .iter()
        .map(Digest::to_string)
        .collect();
    Ok(ParsedConfig { diff_ids, config })
}

/// Rejects strings that no process can be started with, before any layer is downloaded.
fn check_texts(config: &ImageConfig) -> Result<(), Invalid> {
    let ImageConfig {
        env,
        entrypoint,
        cmd,
        working_dir,
        user,
        stop_signal,
        volumes,
    } = config;
    let fields: [(&str, &[String]); 7] = [
        ("Env", env),
        ("Entrypoint", entrypoint),
        ("Cmd", cmd),
        ("WorkingDir", slice::from_ref(working_dir)),
        ("User", slice::from_ref(user)),
        ("StopSignal", stop_signal.as_slice()),
        ("Volumes", volumes),
    ];

    let mut left = CONFIG_TEXT_BYTES_MAX;
    for (field, texts) in fields {
        for text in texts {
            if text.contains('\0') {
                return Err(invalid(format!("{field} contains a NUL byte")));
            }
            let excess = || format!("{field} exceeds the total of {CONFIG_TEXT_BYTES_MAX} bytes");
            // The kernel also stores a pointer per string.
            let rest = left.checked_sub(text.len() + size_of::<usize>());
            left = rest.ok_or_else(|| invalid(excess()))?;
        }
    }
    Ok(())
}

fn invalid(reason: impl std::fmt::Display) -> Invalid {
    Invalid::at("image configuration", reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(config: serde_json::Value) -> Result<ImageConfig, String> {
        let document = json!({"architecture": "amd64", "os": "linux", "config": config,
                              "rootfs": {"type": "layers", "diff_ids": []}, "history": []});
        Ok(parse_config(&serde_json::to_vec(&document).unwrap())?.config)
    }

    #[test]
    fn strings_that_no_process_can_receive_are_rejected() {
        for field in ["Env", "Entrypoint", "Cmd"] {
            let error = check(json!({field: ["A=b\0c"]})).unwrap_err();
            assert!(error.contains(field) && error.contains("NUL"), "{error}");
            let error = check(json!({field: vec!["A=b"; 200_000]})).unwrap_err();
            assert!(
                error.contains(field) && error.contains("exceeds"),
                "{error}"
            );
        }
        for field in ["User", "WorkingDir", "StopSignal"] {
            assert!(check(json!({field: "a\0"})).unwrap_err().contains(field));
            assert!(
                check(json!({field: "a".repeat(2 << 20)}))
                    .unwrap_err()
                    .contains(field)
            );
        }
        assert_eq!(
            check(json!({"Env": ["A=two\nlines"]})).unwrap().env,
            ["A=two\nlines"]
        );
    }

    #[test]
    fn a_configuration_in_lower_case_keeps_its_user() {
        let json =
            br#"{"RootFS": {"diff_ids": null}, "Config": {"user": "1234", "EntryPoint": ["a"]}}"#;

        let config = parse_config(json).unwrap().config;

        assert_eq!(
            (config.user, config.entrypoint),
            ("1234".to_owned(), vec!["a".to_owned()])
        );
    }
}
