//! The users of basic authentication, from a Secret with an htpasswd file or with one key for each
//! user.

mod crypt;
mod hash;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use http::header::{AUTHORIZATION, HeaderMap};
use k8s_openapi::api::core::v1::Secret;
use kontiki_rules::ingress::BasicAuth;

use super::certificates::SecretName;
use crate::limits::INGRESS_PASSWORD_SIZE_MAX;
pub(crate) use hash::Hash;

/// The Secrets that could be read.
pub(crate) type Passwords = BTreeMap<SecretName, Arc<UserLists>>;

/// A Secret in both of its readings, since each Ingress chooses one.
#[derive(Debug)]
pub(crate) struct UserLists {
    file: Option<Users>,
    map: Users,
}

#[derive(Debug, Default)]
pub(crate) struct Users {
    hashes: HashMap<Vec<u8>, Option<Hash>>,
    /// About the first user who cannot log in. It quotes nothing, since those who read Events may
    /// not read Secrets.
    pub problem: Option<String>,
}

impl UserLists {
    pub(crate) fn new(secret: &Secret) -> Self {
        let data = || {
            secret
                .data
                .iter()
                .flatten()
                .map(|(key, value)| (key.as_bytes(), value.0.as_slice()))
        };
        let file = data().find(|(key, _)| *key == b"auth").map(|(_, file)| {
            // Some editors start a file with a byte order mark.
            let lines = file
                .strip_prefix("\u{feff}".as_bytes())
                .unwrap_or(file)
                .split(|byte| *byte == b'\n');
            let lines = lines
                .map(<[u8]>::trim_ascii)
                .enumerate()
                .filter(|(_, line)| !matches!(line, [] | [b'#', ..]));
            Users::new(
                "line",
                lines.map(|(index, line)| (index, split(line).unwrap_or((line, &[])))),
            )
        });

        Self {
            file,
            map: Users::new("key", data().enumerate()),
        }
    }

    pub(crate) fn users(&self, auth: &BasicAuth) -> Option<&Users> {
        if auth.is_map {
            Some(&self.map)
        } else {
            self.file.as_ref()
        }
    }
}

impl Users {
    fn new<'a>(unit: &str, entries: impl Iterator<Item = (usize, (&'a [u8], &'a [u8]))>) -> Self {
        let mut users = Self::default();
        for (index, (name, rest)) in entries {
            // A third field is a comment.
            let hash = Hash::parse(split(rest).map_or(rest, |(hash, _)| hash).trim_ascii());
            if let Err(why) = &hash {
                users.problem.get_or_insert_with(|| {
                    format!("the user of {unit} {} cannot log in: {why}", index + 1)
                });
            }
            users.hashes.entry(name.to_vec()).or_insert(hash.ok());
        }
        users
    }

    /// The hash of the user that a request names, and the password that it offers.
    pub(crate) fn claim(&self, headers: &HeaderMap) -> Option<(Hash, Vec<u8>)> {
        let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }

        let decoded = BASE64_STANDARD_NO_PAD
            .decode(encoded.trim().trim_end_matches('='))
            .ok()?;
        let (name, password) = split(&decoded)?;
        let hash = self.hashes.get(name)?.clone()?;
        (password.len() <= INGRESS_PASSWORD_SIZE_MAX).then(|| (hash, password.to_vec()))
    }
}

fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    line.iter()
        .position(|byte| *byte == b':')
        .map(|at| (&line[..at], &line[at + 1..]))
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_STANDARD;
    use k8s_openapi::ByteString;

    use super::*;

    fn lists(data: &[(&str, &str)]) -> UserLists {
        let data = data
            .iter()
            .map(|(key, value)| ((*key).to_owned(), ByteString(value.as_bytes().to_vec())));
        UserLists::new(&Secret {
            data: Some(data.collect()),
            ..Secret::default()
        })
    }

    fn admits(users: &Users, credentials: &str) -> bool {
        let value = format!("basic {}", BASE64_STANDARD.encode(credentials));
        let claim = users.claim(&HeaderMap::from_iter([(
            AUTHORIZATION,
            value.try_into().unwrap(),
        )]));
        claim.is_some_and(|(hash, password)| hash.verify(&password))
    }

    #[test]
    fn a_file_is_read_as_editors_write_it() {
        let file = "\u{feff}ann:{PLAIN}a\r\n\r\n#bob:{PLAIN}b\ncid:{PLAIN}c:a comment\ndes:abnqrLigH.z/s\nann:{PLAIN}x\neve:";
        let users = lists(&[("auth", file)]).file.unwrap();
        assert!(
            ["ann:a", "cid:c"]
                .iter()
                .all(|credentials| admits(&users, credentials))
        );

        for credentials in [
            "ann:x",
            "ann:",
            "ann",
            "ann:c",
            "#bob:b",
            "des:sesame",
            "des:abnqrLigH.z/s",
            "eve:",
            ":",
        ] {
            assert!(!admits(&users, credentials), "{credentials}");
        }
        assert!(
            users
                .problem
                .unwrap()
                .starts_with("the user of line 5 cannot log in: the hash is not")
        );
    }

    #[test]
    fn a_map_has_a_key_for_each_user() {
        let lists = lists(&[("ann", "{PLAIN}a\n")]);
        assert!(
            lists.file.is_none() && admits(&lists.map, "ann:a") && !admits(&lists.map, "ann:b")
        );
    }
}
