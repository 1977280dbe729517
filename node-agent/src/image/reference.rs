//! Parses image references: `debian`, `registry.example/team/app:1.2@sha256:…`.
//!
//! The defaults are Docker's: registry docker.io, `library/` for single names there, and tag
//! `latest`. A digest takes precedence over a tag.

use std::fmt;

pub use kontiki_http_client::url::is_loopback;
pub(super) use kontiki_http_client::url::split_port;

use super::digest::Digest;

const DEFAULT_REGISTRY: &str = "docker.io";
/// The host that serves docker.io.
const DEFAULT_REGISTRY_HOST: &str = "registry-1.docker.io";
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    pub registry: String,
    pub repository: String,
    pub tag: Option<String>,
    pub digest: Option<Digest>,
}

/// What is wrong with a reference, worded as by Docker.
#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("invalid reference format")]
    Format,
    #[error("invalid reference format: repository name must be lowercase")]
    Uppercase,
    #[error("repository name must not be more than {NAME_BYTES_MAX} characters")]
    TooLong,
    #[error("{0}")]
    Digest(&'static str),
}

impl Reference {
    /// # Errors
    /// The reason, worded as by Docker.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|invalid| invalid.to_string())
    }

    fn read(text: &str) -> Result<Self, Invalid> {
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(Digest::parse(digest).map_err(Invalid::Digest)?)),
            None => (text, None),
        };

        // A colon before the last slash belongs to the registry's port.
        let path_start = rest.rfind('/').map_or(0, |slash| slash + 1);
        let (name, tag) = match rest[path_start..].rfind(':') {
            Some(colon) => (
                &rest[..path_start + colon],
                Some(checked_tag(&rest[path_start + colon + 1..])?),
            ),
            None => (rest, None),
        };

        let (registry, path) = match name.split_once('/') {
            // As in Docker, the first component is a registry only if it looks like a host.
            Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => {
                (first, path.to_owned())
            }
            _ => (DEFAULT_REGISTRY, name.to_owned()),
        };
        let registry = if registry == "index.docker.io" {
            DEFAULT_REGISTRY
        } else {
            registry
        };
        let repository = if registry == DEFAULT_REGISTRY && !path.contains('/') {
            format!("library/{path}")
        } else {
            path
        };

        check_registry(registry)?;
        check_repository(&repository)?;
        let tag = if tag.is_none() && digest.is_none() {
            Some("latest".to_owned())
        } else {
            tag
        };
        Ok(Self {
            registry: registry.to_owned(),
            repository,
            tag,
            digest,
        })
    }

    /// `docker.io/library/debian`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// The digest or else the tag, for requests to the registry.
    pub fn version(&self) -> &str {
        self.digest
            .as_ref()
            .map(Digest::as_str)
            .or(self.tag.as_deref())
            .unwrap_or("latest")
    }

    /// Host and port to connect to.
    pub fn host(&self) -> &str {
        if self.registry == DEFAULT_REGISTRY {
            DEFAULT_REGISTRY_HOST
        } else {
            &self.registry
        }
    }

    /// Loopback registries use plain HTTP, as with other runtimes.
    pub fn is_loopback(&self) -> bool {
        is_loopback(split_port(&self.registry).0)
    }
}

/// Gives all spellings of the registry in `REGISTRY/PATH` one form, for comparisons.
pub(super) fn normalize_registry(name: &str) -> String {
    let (registry, path) = name.split_once('/').unwrap_or((name, ""));
    let (host, port) = split_port(registry);

    let host = host.to_ascii_lowercase();
    let host = match host.as_str() {
        DEFAULT_REGISTRY_HOST | "index.docker.io" => DEFAULT_REGISTRY,
        host => host,
    };
    let port = port.unwrap_or("443").trim_start_matches('0');
    format!("{host}:{port}/{path}")
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

fn check_repository(repository: &str) -> Result<(), Invalid> {
    if repository.len() > NAME_BYTES_MAX {
        return Err(Invalid::TooLong);
    }
    if repository.chars().any(|c| c.is_ascii_uppercase()) {
        return Err(Invalid::Uppercase);
    }
    if repository.split('/').all(is_component) {
        Ok(())
    } else {
        Err(Invalid::Format)
    }
}

/// Letters and digits, separated by `.`, `_`, `__` or any number of `-`.
fn is_component(part: &str) -> bool {
    let is_word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let ends = |c: Option<char>| c.is_some_and(is_word);
    let is_separator =
        |run: &str| matches!(run, "" | "." | "_" | "__") || run.chars().all(|c| c == '-');
    ends(part.chars().next()) && ends(part.chars().last()) && part.split(is_word).all(is_separator)
}

/// A host name, IPv4 address or bracketed IPv6 address, with an optional port.
fn check_registry(registry: &str) -> Result<(), Invalid> {
    let (host, port) = split_port(registry);
    let label = |part: &str| {
        let inner = part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        inner && !part.is_empty() && !part.starts_with('-') && !part.ends_with('-')
    };
    let is_host = match host.strip_prefix('[') {
        Some(address) => address
            .strip_suffix(']')
            .is_some_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok()),
        None => host.split('.').all(label),
    };

    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok() && !port.starts_with('+'));
    if is_host && is_port {
        Ok(())
    } else {
        Err(Invalid::Format)
    }
}

fn checked_tag(tag: &str) -> Result<String, Invalid> {
    let starts = tag
        .chars()
        .next()
        .is_some_and(|c| c.is_ascii_alphanumeric() || c == '_');
    let rest = tag
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'));
    if starts && rest && tag.len() <= TAG_BYTES_MAX {
        Ok(tag.to_owned())
    } else {
        Err(Invalid::Format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let got = match Reference::parse(text) {
            Ok(reference) => reference.to_string(),
            Err(error) => format!("error: {error}"),
        };
        assert_eq!(got, expected, "{text}");
    }

    #[test]
    fn references_get_dockers_defaults() {
        check("debian", "docker.io/library/debian:latest");
        check("debian:12", "docker.io/library/debian:12");
        check("team/app", "docker.io/team/app:latest");
        check("index.docker.io/debian", "docker.io/library/debian:latest");
        check("localhost/app", "localhost/app:latest");
        check("127.0.0.1:5000/app:v1", "127.0.0.1:5000/app:v1");
        check("[::1]:5000/app", "[::1]:5000/app:latest");
        check("[::1]/app", "[::1]/app:latest");
        check("a--b/c__d.e", "docker.io/a--b/c__d.e:latest");
        check("registry.example/a/b/c", "registry.example/a/b/c:latest");
        let digest = format!("sha256:{}", "a".repeat(64));
        check(
            &format!("debian@{digest}"),
            &format!("docker.io/library/debian@{digest}"),
        );
        check(
            &format!("debian:12@{digest}"),
            &format!("docker.io/library/debian:12@{digest}"),
        );
    }

    #[test]
    fn malformed_references_are_rejected() {
        check("", "error: invalid reference format");
        check(
            "Debian",
            "error: invalid reference format: repository name must be lowercase",
        );
        check("debian:", "error: invalid reference format");
        check("a//b", "error: invalid reference format");
        check("debian:!", "error: invalid reference format");
        check("../etc", "error: invalid reference format");
        check("a..b", "error: invalid reference format");
        check("a___b", "error: invalid reference format");
        check("a b.example/c", "error: invalid reference format");
        check("host.example:port/c", "error: invalid reference format");
        check("[::1/c", "error: invalid reference format");
        check(" debian", "error: invalid reference format");
        check("debian@sha256:12", "error: invalid checksum digest format");
        check("debian@md5:12", "error: unsupported digest algorithm");
    }

    #[test]
    fn a_digest_takes_precedence_over_a_tag() {
        let digest = format!("sha256:{}", "b".repeat(64));
        assert_eq!(
            Reference::parse(&format!("debian:12@{digest}"))
                .unwrap()
                .version(),
            digest
        );
    }

    #[test]
    fn loopback_registries_are_recognised() {
        for (text, loopback) in [
            ("127.0.0.1:5000/a", true),
            ("localhost:1/a", true),
            ("[::1]/a", true),
            ("debian", false),
        ] {
            assert_eq!(
                Reference::parse(text).unwrap().is_loopback(),
                loopback,
                "{text}"
            );
        }
    }
}
