//! The flags, files and variables that say how images are pulled, for the agent and for
//! `kontiki image pull`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result};
use kontiki_node_agent::image::credential_provider::CredentialProvider;
use kontiki_node_agent::image::mirror::Mirror;
use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::signature::TrustedKey;
use kontiki_node_agent::image::{Proxies, Registries};

const DEFAULT_FILE: &str = "/etc/kontiki/registries.yaml";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Mirrors, certificates and credentials of registries [default: /etc/kontiki/registries.yaml,
    /// if it exists].
    #[arg(long, value_name = "FILE")]
    registries_config: Option<PathBuf>,
    /// Try this mirror before the registry. Repeatable.
    #[arg(long, value_name = "REGISTRY=HOST[:PORT][/PATH]")]
    registry_mirror: Vec<Mirror>,
    /// Pull images of SCOPE (a registry with an optional path, or `*`) only if cosign has signed
    /// them with this key. Repeatable.
    #[arg(long, value_name = "SCOPE=FILE", value_parser = trusted_key)]
    cosign_key: Vec<TrustedKey>,
    /// The kubelet's CredentialProviderConfig, or a directory of them.
    #[arg(
        long,
        value_name = "PATH",
        requires = "image_credential_provider_bin_dir"
    )]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential providers' programs.
    #[arg(
        long,
        value_name = "DIR",
        requires = "image_credential_provider_config"
    )]
    image_credential_provider_bin_dir: Option<PathBuf>,
}

/// The arguments with their files read, so that a mistake shows before an agent joins.
pub struct Settings<'a> {
    arguments: &'a Arguments,
    registries: Registries,
    providers: Vec<CredentialProvider>,
}

fn trusted_key(argument: &str) -> Result<TrustedKey, String> {
    let (scope, path) = argument.split_once('=').ok_or("expected SCOPE=FILE")?;
    let pem = std::fs::read(path).map_err(|error| format!("{path}: {error}"))?;
    TrustedKey::new(scope, &kontiki_encodings::text::unmarked(pem))
}

impl Arguments {
    pub fn read(&self) -> Result<Settings<'_>> {
        // A dangling link counts as present, so that it is an error instead of being ignored.
        let default = Some(Path::new(DEFAULT_FILE)).filter(|path| path.symlink_metadata().is_ok());
        let registries = self
            .registries_config
            .as_deref()
            .or(default)
            .map(Registries::read);
        let registries = registries
            .transpose()
            .map_err(Error::msg)?
            .unwrap_or_default();

        let providers = match (
            &self.image_credential_provider_config,
            &self.image_credential_provider_bin_dir,
        ) {
            (Some(path), Some(bin_dir)) => {
                CredentialProvider::read_all(path, bin_dir).map_err(Error::msg)?
            }
            _ => Vec::new(),
        };
        Ok(Settings {
            arguments: self,
            registries,
            providers,
        })
    }
}

impl Settings<'_> {
    pub fn open_store(self, data_dir: &Path) -> Result<PullingStore> {
        let proxies = Proxies::new(|name| {
            std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
        });
        for error in proxies.errors() {
            tracing::warn!(%error, "pulls through this proxy will fail");
        }

        let store = PullingStore::open(&super::store_dir(data_dir))
            .context("cannot open the image store")?;
        Ok(store
            .with_registries(self.registries, proxies)
            .with_credential_providers(self.providers)
            .with_mirrors(self.arguments.registry_mirror.clone())
            .with_trusted_keys(self.arguments.cosign_key.clone()))
    }
}
