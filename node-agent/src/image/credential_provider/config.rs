//! Reads the kubelet's `CredentialProviderConfig`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_encodings::invalid::Invalid;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use super::CredentialProvider;
use crate::image::config_file;

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct File {
    api_version: String,
    kind: String,
    providers: Vec<Provider>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Provider {
    pub(super) name: String,
    pub(super) match_images: Vec<String>,
    #[serde(deserialize_with = "duration")]
    pub(super) default_cache_duration: Duration,
    pub(super) api_version: String,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) env: Vec<Variable>,
    token_attributes: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: String,
}

impl CredentialProvider {
    /// The providers in a file, or in the `.json`, `.yaml` and `.yml` files of a directory. Their
    /// programs are in `bin_dir`.
    ///
    /// # Errors
    /// The file, the field, and what is wrong with it.
    pub fn read_all(path: &Path, bin_dir: &Path) -> Result<Vec<Self>, String> {
        let mut all: Vec<Self> = Vec::new();
        for path in files(path).map_err(|error| format!("{}: {error}", path.display()))? {
            let in_file = |invalid: Invalid| format!("{}: {invalid}", path.display());
            let providers = config_file::read(&path)
                .and_then(File::providers)
                .map_err(in_file)?;

            for (at, settings) in providers.into_iter().enumerate() {
                let in_entry = |invalid: Invalid| in_file(invalid.within_item("providers", at));
                if all.iter().any(|other| other.settings.name == settings.name) {
                    return Err(in_entry(Invalid::at(
                        "name",
                        format!("{} is listed twice", settings.name),
                    )));
                }

                let program = settings.check(bin_dir).map_err(in_entry)?;
                all.push(Self {
                    program,
                    settings,
                    cache: Default::default(),
                    runs: Default::default(),
                });
            }
        }
        Ok(all)
    }
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = std::fs::read_dir(path)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| {
        file.extension()
            .is_some_and(|end| end == "json" || end == "yaml" || end == "yml")
    });
    files.sort();

    if files.is_empty() {
        Err(std::io::Error::other("no .json, .yaml or .yml file"))
    } else {
        Ok(files)
    }
}

impl File {
    fn providers(self) -> Result<Vec<Provider>, Invalid> {
        check_version(&self.api_version, "kubelet.config.k8s.io")?;
        if self.kind != "CredentialProviderConfig" {
            return Err(Invalid::at("kind", "expected CredentialProviderConfig"));
        }
        if self.providers.is_empty() {
            return Err(Invalid::at("providers", "at least one is required"));
        }
        Ok(self.providers)
    }
}

impl Provider {
    /// Returns the program. An error starts with the field.
    fn check(&self, bin_dir: &Path) -> Result<PathBuf, Invalid> {
        check_version(&self.api_version, "credentialprovider.kubelet.k8s.io")?;
        if self.token_attributes.is_some() {
            return Err(Invalid::at(
                "tokenAttributes",
                "not supported; a provider gets no ServiceAccount token",
            ));
        }

        let is_invalid = |pattern: &String| {
            pattern.is_empty() || pattern.contains("://") || pattern.contains(' ')
        };
        if self.match_images.is_empty() || self.match_images.iter().any(is_invalid) {
            return Err(Invalid::at(
                "matchImages",
                "expected one or more of HOST[:PORT][/PATH], with * in HOST only",
            ));
        }

        if self.name.contains(['/', ' ']) {
            return Err(Invalid::at(
                "name",
                "expected a file name without slashes or spaces",
            ));
        }

        let program = bin_dir.join(&self.name);
        match program.metadata() {
            Ok(found) if found.is_file() && found.permissions().mode() & 0o111 != 0 => Ok(program),
            Ok(_) => Err(Invalid::at(
                "name",
                format!("{} is not an executable file", program.display()),
            )),
            Err(error) => Err(Invalid::at(
                "name",
                format!("{}: {error}", program.display()),
            )),
        }
    }
}

fn check_version(api_version: &str, group: &str) -> Result<(), Invalid> {
    match api_version.split_once('/') {
        Some((its_group, version)) if its_group == group && VERSIONS.contains(&version) => Ok(()),
        _ => Err(Invalid::at("apiVersion", format!("expected {group}/v1"))),
    }
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    kontiki_encodings::duration::parse(&String::deserialize(deserializer)?)
        .map_err(serde::de::Error::custom)
}
