//! Registry credentials: which ones apply to an image, and which pods may reuse an image that was
//! pulled with them.
//!
//! A private image on the node must not become available to every pod. A pod without accepted
//! credentials asks the registry again, which costs a request but no download. Imported images, and
//! those pulled anonymously or with the node's credentials, are open to all pods.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::digest;
use super::reference::{Reference, split_port};

/// Username and password for a registry.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Credential {
    /// `HOST[:PORT][/PATH]`, as in a Docker configuration. `*` stands for a part of one label of
    /// the host.
    pub registry: String,
    pub username: String,
    pub password: String,
}

/// Omits the password, because credentials are logged.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            registry,
            username,
            password: _,
        } = self;
        f.debug_struct("Credential")
            .field("registry", registry)
            .field("username", username)
            .finish_non_exhaustive()
    }
}

/// The credentials that apply to an image, in the kubelet's order: a longer path first, a wildcard
/// after a name.
pub(crate) fn matching<'a>(
    reference: &Reference,
    credentials: &'a [Credential],
) -> Vec<&'a Credential> {
    let mut found: Vec<_> = credentials
        .iter()
        .filter(|each| covers(&pattern(each), reference))
        .collect();
    // A prefix sorts before its extensions, and `*` before letters and digits.
    found.sort_by_cached_key(|credential| std::cmp::Reverse(pattern(credential)));
    found
}

/// Returns the credential's pattern, without the scheme and the API's version, which `docker login`
/// adds.
fn pattern(credential: &Credential) -> String {
    let registry = credential
        .registry
        .trim_start_matches("https://")
        .trim_start_matches("http://");
    let (host, path) = registry.split_once('/').unwrap_or((registry, ""));
    let path = match path.split_once('/').unwrap_or((path, "")) {
        ("v1" | "v2", rest) => rest,
        _ => path,
    };

    format!(
        "{}/{path}",
        if host == "index.docker.io" {
            "docker.io"
        } else {
            host
        }
    )
}

/// As in the kubelet, the host must have the same port and number of labels, and the path is any
/// prefix of the text.
pub(super) fn covers(pattern: &str, image: &Reference) -> bool {
    let (authority, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    let (globs, port) = split_port(authority);
    let (labels, image_port) = split_port(&image.registry);

    port == image_port
        && image.repository.starts_with(path)
        && globs.split('.').count() == labels.split('.').count()
        && globs
            .split('.')
            .zip(labels.split('.'))
            .all(|(glob, label)| is_match(glob, label))
}

fn is_match(glob: &str, label: &str) -> bool {
    let Some((first, globs)) = glob.split_once('*') else {
        return glob == label;
    };

    let (middle, last) = globs.rsplit_once('*').unwrap_or(("", globs));
    let inner = label
        .strip_prefix(first)
        .and_then(|rest| rest.strip_suffix(last));
    inner
        .and_then(|inner| {
            middle
                .split('*')
                .try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))
        })
        .is_some()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    #[default]
    Everyone,
    /// Pods with one of these credentials, by fingerprint. The registry accepted each of them for
    /// this image.
    Holders(BTreeSet<String>),
}

impl Access {
    /// The access after a pull with `credential`.
    pub fn of(credential: Option<&Credential>) -> Self {
        credential.map_or(Self::Everyone, |credential| {
            Self::Holders([fingerprint(credential)].into())
        })
    }

    pub fn is_open_to(&self, credentials: &[Credential]) -> bool {
        match self {
            Self::Everyone => true,
            Self::Holders(holders) => credentials
                .iter()
                .any(|credential| holders.contains(&fingerprint(credential))),
        }
    }

    /// Whether all who have the `other` access have this one too.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everyone, _) => true,
            (Self::Holders(_), Self::Everyone) => false,
            (Self::Holders(holders), Self::Holders(others)) => holders.is_superset(others),
        }
    }

    /// Merges the access from another pull or import of the same image.
    pub fn extend(&mut self, other: Self) {
        match (self, other) {
            (Self::Everyone, _) => {}
            (Self::Holders(holders), Self::Holders(more)) => holders.extend(more),
            (access, Self::Everyone) => *access = Self::Everyone,
        }
    }
}

/// The lengths separate the parts, so that `on` + `esecret` differs from `one` + `secret`.
fn fingerprint(credential: &Credential) -> String {
    let Credential {
        registry,
        username,
        password,
    } = credential;
    let registry = registry.trim_end_matches('/');
    digest::of(
        format!(
            "{}:{registry}{}:{username}{password}",
            registry.len(),
            username.len()
        )
        .as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(username: &str, password: &str) -> Credential {
        Credential {
            registry: "r.example".into(),
            username: username.into(),
            password: password.into(),
        }
    }

    #[test]
    fn a_private_image_is_open_to_holders_of_accepted_credentials() {
        let (one, other) = (credential("one", "secret"), credential("other", "secret"));
        let mut access = Access::of(Some(&one));
        assert!(access.is_open_to(&[other.clone(), one.clone()]));
        assert!(!access.is_open_to(&[]) && !access.is_open_to(std::slice::from_ref(&other)));
        assert!(!access.is_open_to(&[credential("on", "esecret")]));

        access.extend(Access::of(Some(&other)));
        assert!(
            access.is_open_to(&[one])
                && access.is_open_to(std::slice::from_ref(&other))
                && !access.is_open_to(&[])
        );

        // An anonymous pull proves that the image is public, for good.
        access.extend(Access::of(None));
        access.extend(Access::of(Some(&other)));
        assert!(access.is_open_to(&[]));
    }

    #[test]
    fn credentials_match_as_in_the_kubelet() {
        for (registry, matched, others) in [
            (
                "*.r.example",
                "a.r.example/app",
                "r.example/app a.b.r.example/app a.r.example:5000/app",
            ),
            (
                "*.dkr.*.example",
                "1.dkr.eu.example/app",
                "1.dkr.example/app",
            ),
            (
                "a*b*b.example:5000",
                "abb.example:5000/app a1b2b.example:5000/app",
                "ab.example:5000/app abb.example/app",
            ),
            (
                "r.example/team",
                "r.example/team r.example/team/app r.example/teams/app",
                "r.example/tea",
            ),
            (
                "http://r.example/v2/team/",
                "r.example/team/app",
                "r.example/teams/app r.example/v2/team/app",
            ),
            ("r.example/*", "", "r.example/app"),
            ("[::1]:5000", "[::1]:5000/app", "[::1]/app"),
            ("docker.io/library", "debian", "team/app"),
        ] {
            let all = [Credential {
                registry: registry.into(),
                ..credential("u", "p")
            }];
            for (images, count) in [(matched, 1), (others, 0)] {
                for image in images.split_whitespace() {
                    assert_eq!(
                        matching(&Reference::parse(image).unwrap(), &all).len(),
                        count,
                        "{registry} {image}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_most_specific_credential_comes_first() {
        let credential = |registry: &str| Credential {
            registry: registry.into(),
            username: registry.into(),
            password: String::new(),
        };
        let all = [
            credential("r.example"),
            credential("r.example/team"),
            credential("https://index.docker.io/v1/"),
        ];
        let names = |text: &str| -> Vec<String> {
            let reference = Reference::parse(text).unwrap();
            matching(&reference, &all)
                .into_iter()
                .map(|c| c.username.clone())
                .collect()
        };

        assert_eq!(names("r.example/team/app"), ["r.example/team", "r.example"]);
        assert_eq!(names("r.example/other/app"), ["r.example"]);
        assert_eq!(names("debian"), ["https://index.docker.io/v1/"]);
        assert!(names("other.example/app").is_empty());
    }
}
