//! Extracts registry credentials from `imagePullSecrets`.

use base64::Engine as _;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::image::Credential;

/// The credentials in a Secret of type `kubernetes.io/dockerconfigjson` or `kubernetes.io/dockercfg`. Skips invalid
/// entries.
pub fn of(secret: &Secret) -> Vec<Credential> {
    let data = |key: &str| Some(&*secret.data.as_ref()?.get(key)?.0);
    match data(".dockerconfigjson") {
        Some(config) => of_docker_config(config),
        None => of_registries(data(".dockercfg").and_then(|text| serde_json::from_slice(text).ok())),
    }
}

/// The credentials in the file that `docker login` writes.
pub fn of_docker_config(text: &[u8]) -> Vec<Credential> {
    let config: Option<Value> = serde_json::from_slice(text).ok();
    of_registries(config.and_then(|config| config.get("auths").cloned()))
}

fn of_registries(registries: Option<Value>) -> Vec<Credential> {
    let Some(Value::Object(registries)) = registries else { return Vec::new() };
    registries.iter().filter_map(|(registry, entry)| credential(registry, entry)).collect()
}

fn credential(registry: &str, entry: &Value) -> Option<Credential> {
    let field = |name: &str| entry.get(name).and_then(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned);
    let registry =
        registry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/').to_owned();
    if let (Some(username), Some(password)) = (field("username"), field("password")) {
        return Some(Credential { registry, username, password });
    }
    let auth = base64::engine::general_purpose::STANDARD.decode(field("auth")?).ok()?;
    let (username, password) = std::str::from_utf8(&auth).ok()?.split_once(':')?;
    Some(Credential { registry, username: username.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_types_of_secrets_are_supported() {
        let secret = |key: &str, json: &str| -> Secret {
            let data =
                std::collections::BTreeMap::from([(key.to_owned(), k8s_openapi::ByteString(json.as_bytes().to_vec()))]);
            Secret { data: Some(data), ..Secret::default() }
        };
        let new = secret(
            ".dockerconfigjson",
            r#"{"auths": {"https://r.example/": {"auth": "dTpwOnE="}, "bad": {"auth": "?"}}}"#,
        );
        let old = secret(".dockercfg", r#"{"r.example": {"username": "u", "password": "p:q"}}"#);
        let expected = [Credential { registry: "r.example".into(), username: "u".into(), password: "p:q".into() }];
        assert_eq!(of(&new), expected);
        assert_eq!(of(&old), expected);
        assert_eq!(of(&Secret::default()), []);
    }
}
