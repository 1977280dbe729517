//! The registries file: the mirrors, protocol, certificates and credentials of each registry.
//!
//! Everything that it names is read and checked at once, so that a mistake stops the start and not
//! a later pull.

#![allow(clippy::disallowed_methods, reason = "reads certificates and keys")]

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use kontiki_encodings::invalid::Invalid;
use kontiki_tls::key_pair;
use kontiki_tls::x509::Certificate;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::tls::Tls;
use crate::image::mirror::Mirror;
use crate::image::reference::Reference;
use crate::image::{Credential, config_file};

/// The default is an empty file.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    /// The settings of hosts, by [`host_key`].
    pub(super) hosts: BTreeMap<String, Host>,
    pub(crate) mirrors: Vec<Mirror>,
    pub(crate) credentials: Vec<Credential>,
}

#[derive(Clone, Debug)]
pub(super) struct Host {
    /// `None` is plain HTTP on loopback only.
    pub(super) is_plain: Option<bool>,
    pub(super) tls: Option<Tls>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "the key `registries`")]
struct File {
    #[serde(default, deserialize_with = "in_order")]
    registries: Vec<(String, Entry)>,
}

#[derive(Default, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "the settings of a registry"
)]
struct Entry {
    mirrors: Vec<String>,
    plain_http: Option<bool>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure_skip_verify: bool,
    username: Option<String>,
    password: Option<String>,
}

/// What is wrong with a file of certificates, or of a key.
#[derive(Debug, thiserror::Error)]
enum PemError {
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    #[error("no certificate in PEM format")]
    NoCertificate,
    #[error("a certificate is damaged")]
    Damaged,
    #[error("no unencrypted private key in PEM format")]
    NoKey,
    /// The key cannot be used, or is not that of the certificate.
    #[error("{0}")]
    KeyPair(String),
}

impl Registries {
    /// Relative paths in the file start at its directory.
    ///
    /// # Errors
    /// The file, the field, and what is wrong with it.
    pub fn read(path: &Path) -> Result<Self, String> {
        let dir = path.parent().unwrap_or(path);
        config_file::read(path)
            .and_then(|file| Self::new(file, dir))
            .map_err(|what| format!("{}: {what}", path.display()))
    }

    fn new(file: File, dir: &Path) -> Result<Self, Invalid> {
        let mut all = Self::default();
        for (name, entry) in file.registries {
            let at = |invalid: Invalid| invalid.within(&name).within("registries");
            let example = image_of(&name).map_err(|what| at(Invalid::new(what)))?;
            if all
                .hosts
                .insert(host_key(example.host()), entry.host(dir).map_err(at)?)
                .is_some()
            {
                return Err(at(Invalid::new("this registry is listed twice")));
            }

            for mirror in &entry.mirrors {
                let parsed = format!("{}={mirror}", example.registry).parse::<Mirror>();
                all.mirrors
                    .push(parsed.map_err(|what| at(Invalid::at("mirrors", what)))?);
            }
            all.credentials
                .extend(entry.credential(&example.registry).map_err(at)?);
        }
        Ok(all)
    }
}

/// One spelling of `HOST[:PORT]`.
pub(super) fn host_key(authority: &str) -> String {
    authority
        .strip_suffix(":443")
        .unwrap_or(authority)
        .to_ascii_lowercase()
}

/// Some image of the registry `name`.
fn image_of(name: &str) -> Result<Reference, &'static str> {
    if name == "registry-1.docker.io" {
        return Err("in the names of images, this registry is docker.io");
    }
    let example = Reference::parse(&format!("{name}/team/app"))
        .ok()
        .filter(|found| found.repository == "team/app");
    example
        .ok_or("expected HOST[:PORT] as in the name of an image, without scheme, path or wildcard")
}

impl Entry {
    fn host(&self, dir: &Path) -> Result<Host, Invalid> {
        let has_tls =
            self.ca_file.is_some() || self.cert_file.is_some() || self.insecure_skip_verify;
        if has_tls && self.plain_http == Some(true) {
            return Err(Invalid::at(
                "plainHttp",
                "cannot be combined with caFile, certFile or insecureSkipVerify",
            ));
        }
        if self.insecure_skip_verify && self.ca_file.is_some() {
            return Err(Invalid::at(
                "insecureSkipVerify",
                "cannot be combined with caFile",
            ));
        }

        let identity = match (&self.cert_file, &self.key_file) {
            (Some(chain), Some(key)) => {
                let chain = read("certFile", &dir.join(chain), certificates)?;
                Some(read("keyFile", &dir.join(key), |pem| {
                    key_pair(chain, private_key(pem)?)
                        .map_err(|error| PemError::KeyPair(error.to_string()))
                })?)
            }
            (Some(_), None) => return Err(Invalid::at("keyFile", "required with certFile")),
            (None, Some(_)) => return Err(Invalid::at("certFile", "required with keyFile")),
            (None, None) => None,
        };

        let authorities = self
            .ca_file
            .as_ref()
            .map(|path| read("caFile", &dir.join(path), certificates));
        let authorities = authorities.transpose()?.unwrap_or_default();
        let tls = has_tls.then_some(Tls {
            authorities,
            skips_verification: self.insecure_skip_verify,
            identity,
        });
        Ok(Host {
            is_plain: if has_tls {
                Some(false)
            } else {
                self.plain_http
            },
            tls,
        })
    }

    fn credential(&self, registry: &str) -> Result<Option<Credential>, Invalid> {
        match (self.username.clone(), self.password.clone()) {
            (Some(username), Some(password)) => Ok(Some(Credential {
                registry: registry.to_owned(),
                username,
                password,
            })),
            (Some(_), None) => Err(Invalid::at("password", "required with username")),
            (None, Some(_)) => Err(Invalid::at("username", "required with password")),
            (None, None) => Ok(None),
        }
    }
}

fn read<T>(
    field: &'static str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, PemError>,
) -> Result<T, Invalid> {
    let bytes = std::fs::read(path)
        .map(kontiki_encodings::text::unmarked)
        .map_err(PemError::from);
    let parsed = bytes.and_then(|bytes| parse(&bytes));
    parsed.map_err(|what| Invalid::at(field, format!("{}: {what}", path.display())))
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(PemError::NoCertificate),
        Ok(all) if all.iter().all(|der| Certificate::parse(der).is_ok()) => Ok(all),
        _ => Err(PemError::Damaged),
    }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| PemError::NoKey)
}

/// A map would keep only the last of two entries with one name.
fn in_order<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, Entry)>, D::Error> {
    struct Entries;

    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<(String, Entry)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map from hosts to their settings")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }

    deserializer.deserialize_map(Entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Registries, String> {
        let dir = tempfile::tempdir().unwrap();
        let certificate = rcgen::generate_simple_self_signed(["a".to_owned()])
            .unwrap()
            .cert
            .pem();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        for (name, text) in [
            ("file.yaml", text),
            ("a.crt", &certificate),
            ("other.key", &key),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let prefix = format!("{}/", dir.path().display());
        Registries::read(&dir.path().join("file.yaml")).map_err(|error| error.replace(&prefix, ""))
    }

    #[test]
    fn ordinary_files_are_read() {
        for empty in [
            "",
            "# Nothing yet.\n",
            "registries:\n",
            "registries:\n  r.example:\n",
        ] {
            assert!(read(empty).unwrap().credentials.is_empty(), "{empty}");
        }
        let text = "\u{feff}registries:\r\n  index.docker.io:\r\n    username: u\r\n    password: 0123\r\n---\r\n";
        let expected = Credential {
            registry: "docker.io".into(),
            username: "u".into(),
            password: "0123".into(),
        };

        assert_eq!(read(text).unwrap().credentials, [expected]);
    }

    #[test]
    fn an_error_names_the_file_and_the_field() {
        for (entries, field, cause) in [
            (
                "r.example: {cafile: a.crt}",
                "r.example.cafile",
                "unknown field",
            ),
            (
                "r.example: {plainHttp: maybe}",
                "r.example.plainHttp",
                "bool",
            ),
            (
                "r.example: {mirrors: m.example}",
                "r.example.mirrors",
                "sequence",
            ),
            (
                "r.example: {mirrors: ['https://m.example']}",
                "r.example.mirrors",
                "is not HOST",
            ),
            (
                "r.example: {caFile: absent}",
                "r.example.caFile",
                "absent: No such file",
            ),
            (
                "r.example: {caFile: other.key}",
                "r.example.caFile",
                "no certificate",
            ),
            (
                "r.example: {certFile: a.crt}",
                "r.example.keyFile",
                "required",
            ),
            (
                "r.example: {keyFile: other.key}",
                "r.example.certFile",
                "required",
            ),
            (
                "r.example: {certFile: a.crt, keyFile: a.crt}",
                "r.example.keyFile",
                "no unencrypted private key",
            ),
            (
                "r.example: {certFile: a.crt, keyFile: other.key}",
                "r.example.keyFile",
                "does not belong",
            ),
            (
                "r.example: {plainHttp: true, caFile: a.crt}",
                "r.example.plainHttp",
                "combined",
            ),
            (
                "r.example: {insecureSkipVerify: true, caFile: a.crt}",
                "r.example.insecureSkipVerify",
                "combined",
            ),
            ("r.example: {username: u}", "r.example.password", "required"),
            ("r.example: {}, r.example: {}", "r.example", "twice"),
            (
                "r.example: {}, 'R.example:443': {}",
                "R.example:443",
                "twice",
            ),
            (
                "'https://r.example': {}",
                "https://r.example",
                "expected HOST",
            ),
            ("r.example/team: {}", "r.example/team", "expected HOST"),
            ("'*.example': {}", "*.example", "expected HOST"),
            ("registry: {}", "registry", "expected HOST"),
            (
                "registry-1.docker.io: {}",
                "registry-1.docker.io",
                "is docker.io",
            ),
        ] {
            let error = read(&format!("registries: {{{entries}}}")).unwrap_err();
            assert!(
                error.starts_with(&format!("file.yaml: registries.{field}: "))
                    && error.contains(cause),
                "{error}"
            );
        }
    }
}
