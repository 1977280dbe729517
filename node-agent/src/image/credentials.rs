//! Registry credentials: which ones apply to an image, and which pods may reuse an image that was pulled with them.
//!
//! A private image on the node must not become available to every pod. A pod without accepted credentials asks the
//! registry again, which costs a request but no download. Imported images and those pulled anonymously are open to all
//! pods.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::digest;
use super::reference::Reference;

/// Username and password for a registry.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Credential {
    /// Host, or host and path prefix, as in a Docker configuration.
    pub registry: String,
    pub username: String,
    pub password: String,
}

/// Omits the password, because credentials are logged.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { registry, username, password: _ } = self;
        f.debug_struct("Credential").field("registry", registry).field("username", username).finish_non_exhaustive()
    }
}

/// The credentials that apply to an image, most specific first.
pub(crate) fn matching<'a>(reference: &Reference, credentials: &'a [Credential]) -> Vec<&'a Credential> {
    let name = reference.name();
    let covers = |credential: &&Credential| {
        let registry = credential.registry.trim_start_matches("https://").trim_start_matches("http://");
        let registry = registry.trim_end_matches('/').trim_end_matches("/v1").trim_end_matches("/v2");
        let registry = if registry == "index.docker.io" { "docker.io" } else { registry };
        name == registry || name.strip_prefix(registry).is_some_and(|rest| rest.starts_with('/'))
    };
    let mut found: Vec<&Credential> = credentials.iter().filter(covers).collect();
    found.sort_by_key(|credential| std::cmp::Reverse(credential.registry.len()));
    found
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    #[default]
    Everyone,
    /// Pods with one of these credentials, by fingerprint. The registry accepted each of them for this image.
    Holders(BTreeSet<String>),
}

impl Access {
    /// The access after a pull with `credential`.
    pub fn of(credential: Option<&Credential>) -> Self {
        credential.map_or(Self::Everyone, |credential| Self::Holders([fingerprint(credential)].into()))
    }

    pub fn is_open_to(&self, credentials: &[Credential]) -> bool {
        match self {
            Self::Everyone => true,
            Self::Holders(holders) => credentials.iter().any(|credential| holders.contains(&fingerprint(credential))),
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
    let Credential { registry, username, password } = credential;
    digest::of(format!("{}:{registry}{}:{username}{password}", registry.len(), username.len()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(username: &str, password: &str) -> Credential {
        Credential { registry: "r.example".into(), username: username.into(), password: password.into() }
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
            access.is_open_to(&[one]) && access.is_open_to(std::slice::from_ref(&other)) && !access.is_open_to(&[])
        );
        // An anonymous pull proves that the image is public, for good.
        access.extend(Access::of(None));
        access.extend(Access::of(Some(&other)));
        assert!(access.is_open_to(&[]));
    }

    #[test]
    fn the_most_specific_credential_comes_first() {
        let credential = |registry: &str| Credential {
            registry: registry.into(),
            username: registry.into(),
            password: String::new(),
        };
        let all = [credential("r.example"), credential("r.example/team"), credential("https://index.docker.io/v1/")];
        let names = |text: &str| -> Vec<String> {
            let reference = Reference::parse(text).unwrap();
            matching(&reference, &all).into_iter().map(|c| c.username.clone()).collect()
        };
        assert_eq!(names("r.example/team/app"), ["r.example/team", "r.example"]);
        assert_eq!(names("r.example/teams/app"), ["r.example"]);
        assert_eq!(names("debian"), ["https://index.docker.io/v1/"]);
        assert!(names("other.example/app").is_empty());
    }
}
