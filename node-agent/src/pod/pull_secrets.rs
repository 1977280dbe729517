//! Extracts registry credentials from `imagePullSecrets`.

use base64::Engine as _;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::image::Credential;

/// The credentials in a Secret of type `kubernetes.io/dockerconfigjson` or
/// `kubernetes.io/dockercfg`. Skips invalid entries.
pub fn of(secret: &Secret) -> Vec<Credential> {
    let data = |key: &str| Some(&*secret.data.as_ref()?.get(key)?.0);
    match data(".dockerconfigjson") {
        Some(config) => of_docker_config(config),
        None => {
            of_registries(data(".dockercfg").and_then(|text| serde_json::from_slice(text).ok()))
        }
    }
}

/// The credentials in the file that `docker login` writes.
pub fn of_docker_config(text: &[u8]) -> Vec<Credential> {
    let config: Option<Value> =
        serde_json::from_slice(&kontiki_encodings::text::unmarked(text.to_vec())).ok();
    of_registries(config.and_then(|config| config.get("auths").cloned()))
}

fn of_registries(registries: Option<Value>) -> Vec<Credential> {
    let Some(Value::Object(registries)) = registries else {
        return Vec::new();
    };
    registries
        .iter()
        .filter_map(|(registry, entry)| credential(registry, entry))
        .collect()
}

/// As in the kubelet, `auth` takes precedence over `username` and `password`.
fn credential(registry: &str, entry: &Value) -> Option<Credential> {
    let field = |name: &str| {
        entry
            .get(name)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let separate = || Some((field("username")?.to_owned(), field("password")?.to_owned()));
    let (username, password) = field("auth").and_then(login).or_else(separate)?;

    let registry = registry
        .trim_start_matches("https://")
        .trim_start_matches("http://")
        .to_owned();
    Some(Credential {
        registry,
        username,
        password,
    })
}

/// Decodes `USERNAME:PASSWORD`. The base64 may have line breaks, and may lack its padding.
fn login(auth: &str) -> Option<(String, String)> {
    let bytes = base64::engine::general_purpose::STANDARD_NO_PAD
        .decode(auth.replace(['\r', '\n', '='], ""))
        .ok()?;
    let (username, password) = std::str::from_utf8(&bytes).ok()?.split_once(':')?;
    Some((username.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_types_of_secrets_are_supported() {
        let secret = |key: &str, json: &str| -> Secret {
            let data = std::collections::BTreeMap::from([(
                key.to_owned(),
                k8s_openapi::ByteString(json.as_bytes().to_vec()),
            )]);
            Secret {
                data: Some(data),
                ..Secret::default()
            }
        };
        let new = secret(
            ".dockerconfigjson",
            r#"{"auths": {"https://r.example": {"auth": "dTpwOnE="}, "bad": {"auth": "?"}}}"#,
        );
        let old = secret(
            ".dockercfg",
            r#"{"r.example": {"username": "u", "password": "p:q"}}"#,
        );
        let expected = [Credential {
            registry: "r.example".into(),
            username: "u".into(),
            password: "p:q".into(),
        }];
        assert_eq!(of(&new), expected);
        assert_eq!(of(&old), expected);
        assert_eq!(of(&Secret::default()), []);

        let by_hand =
            r#"{"r.example": {"auth": "dTpw\nOnE", "username": "old", "password": "old"}}"#;
        assert_eq!(of(&secret(".dockercfg", by_hand)), expected);
    }
}
