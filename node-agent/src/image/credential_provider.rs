//! Runs the kubelet's credential providers: programs that trade the machine's identity for a
//! registry's password.
//!
//! A provider reads a `CredentialProviderRequest` and prints a `CredentialProviderResponse`, which
//! says for which images and how long it may be reused.

#![allow(clippy::disallowed_methods)]

mod config;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::Credential;
use super::credentials::covers;
use super::limits::{PROVIDER_CACHE_ENTRIES_MAX, PROVIDER_OUTPUT_BYTES_MAX, PROVIDER_TIMEOUT};
use super::reference::Reference;
use super::registry::excerpt;
use crate::keyed_lock::KeyedLock;

/// Why a provider gave no credentials.
#[derive(Debug, thiserror::Error)]
enum ProviderError {
    #[error(transparent)]
    Run(#[from] io::Error),
    /// Omits the parser's error, which could quote a password.
    #[error("its output is no CredentialProviderResponse")]
    Malformed,
    #[error("its response must have the apiVersion {0}")]
    ApiVersion(String),
    #[error("cacheKeyType must be Image, Registry or Global")]
    CacheKeyType,
    #[error("invalid cacheDuration")]
    CacheDuration,
}

#[derive(Debug)]
pub struct CredentialProvider {
    program: PathBuf,
    settings: config::Provider,
    cache: Mutex<HashMap<Scope, Cached>>,
    /// The locks are by image, so that concurrent pulls run the program once.
    runs: KeyedLock<String>,
}

#[derive(Debug)]
struct Cached {
    credentials: Vec<Credential>,
    expires: Instant,
}

/// The images that a response is for.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Scope {
    Image(String),
    Registry(String),
    Global,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    #[serde(default)]
    cache_key_type: String,
    cache_duration: Option<String>,
    auth: Option<BTreeMap<String, Login>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    username: String,
    password: String,
}

impl CredentialProvider {
    /// The provider's credentials, if it is configured for this image. Not all of them need to
    /// match the image.
    pub(super) async fn provide(&self, image: &Reference) -> Result<Vec<Credential>, String> {
        if !self
            .settings
            .match_images
            .iter()
            .any(|pattern| covers(pattern, image))
        {
            return Ok(Vec::new());
        }

        // Look at the cache only under the lock: the previous holder may have filled it.
        let _running = self.runs.lock(image.name()).await;
        if let Some(credentials) = self.cached(image) {
            return Ok(credentials);
        }

        let output = tokio::time::timeout(PROVIDER_TIMEOUT, self.run(image)).await;
        let output = output.unwrap_or_else(|_| Err(io::Error::other("timed out")));
        let credentials = output
            .map_err(ProviderError::Run)
            .and_then(|output| self.accept(image, &output));
        credentials.map_err(|what| format!("credential provider {}: {what}", self.settings.name))
    }

    fn cached(&self, image: &Reference) -> Option<Vec<Credential>> {
        let mut cache = self.cache.lock();
        let now = Instant::now();
        cache.retain(|_, cached| now < cached.expires);

        let scopes = [
            Scope::Image(image.name()),
            Scope::Registry(image.registry.clone()),
            Scope::Global,
        ];
        scopes
            .iter()
            .find_map(|scope| cache.get(scope))
            .map(|cached| cached.credentials.clone())
    }

    /// Returns the standard output.
    async fn run(&self, image: &Reference) -> io::Result<Vec<u8>> {
        let config::Provider {
            api_version,
            args,
            env,
            ..
        } = &self.settings;
        let request = json!({"kind": "CredentialProviderRequest", "apiVersion": api_version, "image": image.name()});

        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(args)
            .envs(env.iter().map(|variable| (&variable.name, &variable.value)));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let mut child = command.spawn()?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            unreachable!("invariant: all three streams are piped");
        };

        // Fails if the program exits without reading, which it may.
        let _ = stdin.write_all(format!("{request}\n").as_bytes()).await;
        drop(stdin);

        // Read both pipes at once, or the program could block on the other.
        let (output, errors, status) =
            tokio::try_join!(read_all(stdout), read_all(stderr), child.wait())?;
        if !status.success() {
            return Err(io::Error::other(format!(
                "{status}: {}",
                excerpt(&String::from_utf8_lossy(&errors))
            )));
        }
        Ok(output)
    }

    /// Parses and caches a response.
    fn accept(&self, image: &Reference, output: &[u8]) -> Result<Vec<Credential>, ProviderError> {
        let response = serde_json::from_slice(output)
            .ok()
            .filter(|it: &Response| it.kind == "CredentialProviderResponse");
        let response = response.ok_or(ProviderError::Malformed)?;
        if response.api_version != self.settings.api_version {
            return Err(ProviderError::ApiVersion(self.settings.api_version.clone()));
        }

        let scope = match response.cache_key_type.as_str() {
            "Image" => Scope::Image(image.name()),
            "Registry" => Scope::Registry(image.registry.clone()),
            "Global" => Scope::Global,
            _ => return Err(ProviderError::CacheKeyType),
        };

        let lifetime = match response
            .cache_duration
            .as_deref()
            .map(kontiki_encodings::duration::parse_nanos)
        {
            // Providers subtract the current time from an expiry, so it may be negative.
            Some(nanos) => Duration::from_nanos(
                nanos
                    .map_err(|_| ProviderError::CacheDuration)?
                    .max(0)
                    .unsigned_abs(),
            ),
            None => self.settings.default_cache_duration,
        };

        let logins = response.auth.into_iter().flatten();
        let credentials: Vec<Credential> = logins
            .map(|(registry, Login { username, password })| Credential {
                registry,
                username,
                password,
            })
            .collect();

        let mut cache = self.cache.lock();
        if cache.len() < PROVIDER_CACHE_ENTRIES_MAX {
            let cached = Cached {
                credentials: credentials.clone(),
                expires: Instant::now() + lifetime,
            };
            cache.insert(scope, cached);
        }
        Ok(credentials)
    }
}

async fn read_all(stream: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut limited = stream.take(PROVIDER_OUTPUT_BYTES_MAX + 1);
    if limited.read_to_end(&mut bytes).await? as u64 > PROVIDER_OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it printed more than {PROVIDER_OUTPUT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}
