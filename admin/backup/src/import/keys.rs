//! Reads the keys of a kubeadm control plane, and checks that they fit each other and the snapshot.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_admin::local::read_text;
use kontiki_auth::authentication::jwks;
use kontiki_auth::authentication::token::SigningKey;
use kontiki_auth::pki::encryption::configuration::Configuration;
use kontiki_auth::pki::encryption::keyring::{self, Keyring};
use kontiki_auth::pki::{FRONT_PROXY_CLIENT_NAME, check_authority, fingerprints, pem};
use kontiki_tls::{Purpose, Roots, x509};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, UnixTime};

use super::flags::Settings;
use super::kubeadm::{Component, ControlPlane};
use super::report::Report;
use super::survey::Survey;
use crate::file;

/// Names that every server's certificate has.
const STANDARD_NAMES: [&str; 5] = [
    "localhost",
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];

pub(super) struct Keys {
    /// The new server's `pki` folder.
    pub files: file::Keys,
    pub encryption: Option<Configuration>,
    /// The text of `encryption`, if servers cannot manage its keys as their own keyring.
    unmanaged: Option<String>,
    authority: KeyFile,
}

struct KeyFile {
    path: PathBuf,
    text: String,
}

impl KeyFile {
    fn read(path: &Path) -> Result<Self> {
        let text =
            read_text(path).map_err(|why| anyhow!("cannot read {}: {why}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            text,
        })
    }

    /// Reads the file that a component's flag names.
    fn of(component: &Component, flag: &str) -> Result<Self> {
        let path = component.file(flag);
        Self::read(&path.with_context(|| format!("{} has no --{flag}", component.name))?)
    }

    fn name(&self) -> std::path::Display<'_> {
        self.path.display()
    }
}

impl Keys {
    pub(super) fn read(
        control_plane: &ControlPlane,
        settings: &mut Settings,
        report: &mut Report,
    ) -> Result<Self> {
        let api_server = &control_plane.api_server;
        let mut keys = Self {
            files: file::Keys::new(),
            encryption: None,
            unmanaged: None,
            authority: KeyFile::of(api_server, "client-ca-file")?,
        };

        keys.add_authority(&control_plane.controller_manager, report)?;
        let serving = KeyFile::of(api_server, "tls-cert-file")?;
        carry_names(&serving, settings)?;
        keys.check_issuer(&serving, report)?;
        keys.check_kubelets_authority(api_server, report)?;

        keys.add_token_keys(api_server, report)?;
        keys.add_front_proxy(api_server, report)?;
        keys.add_encryption(api_server, report)?;
        Ok(keys)
    }

    pub(super) fn unmanaged_encryption(&self) -> Option<&str> {
        self.unmanaged.as_deref()
    }

    /// Checks that the keys and the snapshot are of the same cluster.
    pub(super) fn compare_with(&self, survey: &Survey, report: &mut Report) -> Result<()> {
        let signing = SigningKey::from_pem(&String::from_utf8_lossy(&self.files["sa.key"]))?;
        let public = jwks::Keys::new(&signing.key_set());
        let is_signed = |token: &String| public.verify(token).is_some();
        // This is only a loss, and no error: the cluster may have changed its key since.
        if !survey.tokens.is_empty() && !survey.tokens.iter().any(is_signed) {
            let text = "this key has signed none of the snapshot's tokens. If it is another \
                        cluster's, all tokens will be refused.";
            report.loses("sa.key", text);
        }

        let Some(published) = &survey.root_ca else {
            return Ok(());
        };

        let own = fingerprints(&self.authority.text);
        ensure!(
            fingerprints(published).iter().any(|it| own.contains(it)),
            "{} is the CA of another cluster: the snapshot's kube-root-ca.crt does not have it",
            self.authority.name()
        );
        Ok(())
    }

    fn add(&mut self, name: &str, text: &str) {
        self.files.insert(name.to_owned(), text.into());
    }

    fn add_authority(&mut self, manager: &Component, report: &mut Report) -> Result<()> {
        let cert = self.authority.text.clone();
        let key = KeyFile::of(manager, "cluster-signing-key-file")
            .context("servers issue certificates, so they need the key of the CA")?;
        check_authority(&cert, &key.text)
            .map_err(|_| anyhow!("{} is not the key of {}", key.name(), self.authority.name()))?;

        self.add("ca.crt", &cert);
        self.add("ca.key", &key.text);
        report
            .keys
            .push(format!("the CA, {}", self.authority.name()));
        Ok(())
    }

    /// Reports a loss if another CA has issued the old serving certificate.
    fn check_issuer(&self, serving: &KeyFile, report: &mut Report) -> Result<()> {
        let unreadable = || format!("{} is not a certificate", serving.name());
        let chain = CertificateDer::pem_slice_iter(serving.text.as_bytes());
        let chain: Vec<_> = chain.collect::<Result<_, _>>().with_context(unreadable)?;
        let (leaf, rest) = chain.split_first().with_context(unreadable)?;

        let roots = Roots::from_pem(self.authority.text.as_bytes())?;
        // The new server issues a new certificate, so it does not matter if this one has expired.
        let end_s = x509::read_first(serving.text.as_bytes(), |it| it.not_after_s.unsigned_abs());
        let at_s = UnixTime::now().as_secs().min(end_s.unwrap_or(u64::MAX));
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));

        if let Err(error) = roots.verify(leaf, rest, Purpose::Server, at) {
            let text = format!(
                "{} is not valid under the CA ({error}). Clients that trust only its issuer will \
                 refuse the new server.",
                serving.name()
            );
            report.loses("tls-cert-file", text);
        }
        Ok(())
    }

    /// Reports a loss if another CA has issued the kubelets' serving certificates.
    fn check_kubelets_authority(&self, api_server: &Component, report: &mut Report) -> Result<()> {
        const FLAG: &str = "kubelet-certificate-authority";
        let Some(path) = api_server.file(FLAG) else {
            return Ok(());
        };

        let file = KeyFile::read(&path)?;
        let own = fingerprints(&self.authority.text);
        if fingerprints(&file.text).iter().any(|it| !own.contains(it)) {
            let text = format!(
                "{} has another CA than the cluster's. Logs, exec and webhooks fail on kubelets with \
                 its certificates, until you replace those or set kubelet-insecure-tls.",
                file.name()
            );
            report.loses(FLAG, text);
        }
        Ok(())
    }

    /// Takes the key that signs tokens, and the further keys that verify them. A server keeps only
    /// private keys, so a public key alone is lost.
    fn add_token_keys(&mut self, api_server: &Component, report: &mut Report) -> Result<()> {
        const FLAG: &str = "service-account-key-file";
        let bare = |block: &str| block.split_whitespace().collect::<String>();

        let signing = KeyFile::of(api_server, "service-account-signing-key-file")?;
        let public_pem =
            pem::public_token_keys(&signing.text).with_context(|| signing.name().to_string())?;
        let own: Vec<String> = pem::blocks(&public_pem)
            .iter()
            .map(|block| bare(block))
            .collect();

        let mut private = pem::blocks(&signing.text).concat();
        let mut is_verified = false;
        for path in api_server.list(FLAG) {
            let file = KeyFile::read(&api_server.locate(path))?;
            for block in pem::blocks(&file.text) {
                // The block is a private key exactly if a public key can be derived from it.
                let derived = pem::public_token_keys(&block).ok();
                let certified = x509::read_first(block.as_bytes(), |it| {
                    let key = STANDARD.encode(it.key_info());
                    format!("-----BEGIN PUBLIC KEY-----{key}-----END PUBLIC KEY-----")
                });
                let public = bare(derived.as_ref().or(certified.as_ref()).unwrap_or(&block));
                is_verified |= own.first() == Some(&public);
                if own.contains(&public) {
                    continue;
                }

                if derived.is_some() {
                    private += &block;
                } else {
                    let text = format!(
                        "{} has a key without its private half. Its tokens will be refused.",
                        file.name()
                    );
                    report.loses(FLAG, text);
                }
            }
        }
        ensure!(
            is_verified,
            "{} is the wrong key: --{FLAG} does not have its public half",
            signing.name()
        );

        self.add("sa.key", &private);
        report
            .keys
            .push(format!("the key of tokens, {}", signing.name()));
        Ok(())
    }

    fn add_front_proxy(&mut self, api_server: &Component, report: &mut Report) -> Result<()> {
        const FLAG: &str = "requestheader-client-ca-file";
        let Some(path) = api_server.file(FLAG) else {
            return Ok(());
        };

        let cert = KeyFile::read(&path)?;
        let key = KeyFile::read(&path.with_extension("key")).ok();
        let key = key.filter(|key| check_authority(&cert.text, &key.text).is_ok());
        let names = api_server.list("requestheader-allowed-names");
        let is_allowed = names.is_empty() || names.contains(&FRONT_PROXY_CLIENT_NAME);

        match key {
            Some(key) if is_allowed => {
                self.add("front-proxy-ca.crt", &cert.text);
                self.add("front-proxy-ca.key", &key.text);
                report
                    .keys
                    .push(format!("the front-proxy CA, {}", cert.name()));
            }
            _ => report.loses(
                FLAG,
                format!(
                    "its key is not beside {}, or {FRONT_PROXY_CLIENT_NAME} is not allowed. \
                     Aggregated APIs will refuse the servers until you delete the ConfigMap \
                     kube-system/extension-apiserver-authentication and restart a server.",
                    cert.name()
                ),
            ),
        }

        if names.iter().any(|name| *name != FRONT_PROXY_CLIENT_NAME) {
            let text = "servers accept no user from the headers of another front proxy.";
            report.loses("requestheader-allowed-names", text);
        }
        Ok(())
    }

    fn add_encryption(&mut self, api_server: &Component, report: &mut Report) -> Result<()> {
        let Some(path) = api_server.file("encryption-provider-config") else {
            report.differs("Secrets stay unencrypted, until `kontiki rotate` turns encryption on.");
            return Ok(());
        };

        let file = KeyFile::read(&path)?;
        let name = file.name().to_string();
        let configuration = Configuration::parse(&name, &file.text);
        self.encryption = Some(configuration.map_err(|why| anyhow!("{name}: {why}"))?);
        report.keys.push(format!("the encryption keys, {name}"));

        // A keyring goes to joining servers and into backups. It knows its keys by their names.
        let has_unique_names = |keyring: &Keyring| {
            let names: BTreeSet<_> = keyring.keys.iter().map(|key| &key.name).collect();
            names.len() == keyring.keys.len()
        };
        match Keyring::parse(&file.text).ok().filter(has_unique_names) {
            Some(keyring) if keyring.keys.is_empty() => self.encryption = None,
            Some(keyring) => self.add(keyring::FILE, &keyring.text()),
            None => {
                report.differs(
                    "Further servers need the same --encryption-provider-config. Backups lack it.",
                );
                self.unmanaged = Some(file.text);
            }
        }
        Ok(())
    }
}

/// Servers issue their own serving certificates. This gives them the names of the old certificate,
/// except for the names that they have anyway.
fn carry_names(serving: &KeyFile, settings: &mut Settings) -> Result<()> {
    let names = x509::read_first(serving.text.as_bytes(), |certificate| certificate.names)
        .with_context(|| format!("{} is not a certificate", serving.name()))?;

    let dns_names = names
        .dns_names
        .iter()
        .filter(|name| !STANDARD_NAMES.contains(&name.as_str()))
        .cloned();
    let addresses = names
        .addresses
        .iter()
        .map(|address| address.to_canonical())
        .filter(|address| *address != settings.api_address.ip())
        .map(|address| address.to_string());

    let all: Vec<String> = dns_names.chain(addresses).collect();
    settings.set("tls-san", all);
    Ok(())
}
