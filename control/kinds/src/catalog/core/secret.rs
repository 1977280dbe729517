//! Secret: like a ConfigMap, for confidential data. Values are base64.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Map, Value, json};

use crate::catalog::core::config_map::{CONFIG_SIZE_MAX, immutable_errors, key_error};
use crate::catalog::{
    AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age_cell, json_fields, name_cell,
};

const ACCOUNT_ANNOTATION: &str = "kubernetes.io/service-account.name";

keywords! {
    /// The types that prescribe what a Secret holds. Any other is valid too.
    enum SecretType {
        BasicAuth = "kubernetes.io/basic-auth",
        DockerCfg = "kubernetes.io/dockercfg",
        DockerConfigJson = "kubernetes.io/dockerconfigjson",
        ServiceAccountToken = "kubernetes.io/service-account-token",
        SshAuth = "kubernetes.io/ssh-auth",
        Tls = "kubernetes.io/tls",
    }
}

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text(
        "Type",
        "Used to facilitate programmatic handling of secret data.",
    ),
    Column::text("Data", "Number of keys in data."),
    AGE_COLUMN,
];

#[derive(Debug)]
pub(crate) struct Secret;

impl Strategy for Secret {
    /// `stringData` is write-only and overrides `data`.
    fn default(&self, object: &mut Value) {
        core_v1::Secret::edit(object)
            .type_()
            .set_default_zero("Opaque");
        if let Some(Value::Object(plain)) = json_fields::remove(object, "stringData")
            && !plain.is_empty()
        {
            let encoded: Map<String, Value> = plain
                .into_iter()
                .map(|(key, value)| {
                    (
                        key,
                        STANDARD.encode(value.as_str().unwrap_or_default()).into(),
                    )
                })
                .collect();
            if let Some(Value::Object(data)) = json_fields::object_mut(object, "data") {
                data.extend(encoded);
            }
        }
    }

    /// An update may omit the type.
    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        if core_v1::Secret::of(new).type_().is_empty() {
            new["type"] = old["type"].clone();
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let secret = core_v1::Secret::of(object);
        let mut errors = Vec::new();
        let mut size = 0;
        for (key, value) in secret.data().iter() {
            errors.extend(key_error("data", key));
            match STANDARD.decode(value) {
                Ok(bytes) => size += bytes.len(),
                Err(_) => {
                    let hidden = json!("<secret contents redacted>");
                    errors.push(FieldError::invalid(
                        format!("data[{key}]"),
                        &hidden,
                        "illegal base64 data",
                    ));
                }
            }
        }

        if size > CONFIG_SIZE_MAX {
            errors.push(FieldError::too_long("data", CONFIG_SIZE_MAX));
        }
        required_keys(secret, &mut errors);
        registry_logins(secret, &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = core_v1::Secret::of(new);
        let old = core_v1::Secret::of(old);
        let mut errors = Vec::new();
        if new.type_() != old.type_() {
            errors.push(FieldError::invalid(
                "type",
                &json!(new.type_()),
                "field is immutable",
            ));
        }
        errors.extend(immutable_errors(new.json(), old.json(), &["data"]));
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let secret = core_v1::Secret::of(object);
        if !SecretType::Tls.is(secret.type_()) {
            return Vec::new();
        }
        let warning = key_pair_error(secret).map(|why| format!("tls: {why}"));
        warning.into_iter().collect()
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let secret = core_v1::Secret::of(object);
        let count = secret.data().iter().count();
        vec![
            name_cell(object),
            secret.type_().into(),
            count.into(),
            age_cell(object, now),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "type".into(),
            core_v1::Secret::of(object).type_().to_owned(),
        )]
    }
}

/// Whether certificate or key is missing in its PEM text, in the words of Go's `tls.X509KeyPair`.
fn key_pair_error(secret: core_v1::Secret<'_>) -> Option<&'static str> {
    let labels = |key: &str| -> Vec<String> {
        let pem = STANDARD
            .decode(secret.data().get(key).unwrap_or_default())
            .unwrap_or_default();
        let label = |line: &str| {
            Some(
                line.trim_end()
                    .strip_prefix("-----BEGIN ")?
                    .strip_suffix("-----")?
                    .to_owned(),
            )
        };
        String::from_utf8_lossy(&pem)
            .lines()
            .filter_map(label)
            .collect()
    };
    let has_certificate = |labels: &[String]| labels.iter().any(|label| label == "CERTIFICATE");
    let has_key = |labels: &[String]| labels.iter().any(|label| label.ends_with("PRIVATE KEY"));

    let chain = labels("tls.crt");
    let key = labels("tls.key");
    Some(match (has_certificate(&chain), has_key(&key)) {
        (true, true) => return None,
        (false, _) if chain.is_empty() => "failed to find any PEM data in certificate input",
        (false, _) if has_key(&chain) => {
            "failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have \
             been switched"
        }
        (false, _) => "failed to find \"CERTIFICATE\" PEM block in certificate input",
        _ if key.is_empty() => "failed to find any PEM data in key input",
        _ if has_certificate(&key) => {
            "found a certificate rather than a key in the PEM for the private key"
        }
        _ => "failed to find PEM block with type ending in \"PRIVATE KEY\" in key input",
    })
}

/// Logins to image registries are JSON.
fn registry_logins(secret: core_v1::Secret<'_>, errors: &mut Vec<FieldError>) {
    let key = match SecretType::parse(secret.type_()) {
        Some(SecretType::DockerCfg) => ".dockercfg",
        Some(SecretType::DockerConfigJson) => ".dockerconfigjson",
        _ => return,
    };
    let Some(Ok(login)) = secret.data().get(key).map(|login| STANDARD.decode(login)) else {
        return;
    };

    let why = match serde_json::from_slice::<Map<String, Value>>(&login) {
        Ok(_) => return,
        // Its message quotes the value.
        Err(error) if error.is_data() => "must be a JSON object".to_owned(),
        Err(error) => error.to_string(),
    };
    let hidden = json!("<secret contents redacted>");
    errors.push(FieldError::invalid(format!("data[{key}]"), &hidden, &why));
}

/// Well-known types have mandatory keys.
fn required_keys(secret: core_v1::Secret<'_>, errors: &mut Vec<FieldError>) {
    let has = |key: &str| secret.data().get(key).is_some();
    let missing = |key: &str| FieldError::required(format!("data[{key}]"), "");
    let all_of: &[&str] = match SecretType::parse(secret.type_()) {
        Some(SecretType::DockerCfg) => &[".dockercfg"],
        Some(SecretType::DockerConfigJson) => &[".dockerconfigjson"],
        Some(SecretType::SshAuth) => &["ssh-privatekey"],
        Some(SecretType::Tls) => &["tls.crt", "tls.key"],
        // One of the two is enough.
        Some(SecretType::BasicAuth) if !has("username") && !has("password") => {
            &["username", "password"]
        }
        Some(SecretType::ServiceAccountToken) => {
            let account = secret.metadata().annotations().get(ACCOUNT_ANNOTATION);
            if account.is_none_or(str::is_empty) {
                errors.push(FieldError::required(
                    format!("metadata.annotations[{ACCOUNT_ANNOTATION}]"),
                    "",
                ));
            }
            &[]
        }
        _ => &[],
    };

    errors.extend(
        all_of
            .iter()
            .filter(|key| !has(key))
            .map(|key| missing(key)),
    );
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    #[test]
    fn string_data_is_merged_into_data() {
        expect![[r#"
            metadata:
              name: s
            data:
              a: YQ==
              b: cGxhaW4=
              c: dGV4dA==
            type: Opaque
        "#]]
        .assert_eq(&created(
            kind("", "secrets"),
            "{metadata: {name: s}, data: {a: YQ==, b: Yg==}, stringData: {b: plain, c: text}}",
        ));
    }

    #[test]
    fn keys_and_encoding_are_validated() {
        expect![[r#"
            data[a/b]: Invalid value: "a/b": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')
            data[c]: Invalid value: "<secret contents redacted>": illegal base64 data"#]].assert_eq(&invalid(kind("", "secrets"), "{data: {a/b: YQ==, c: '!'}}"));
    }

    #[test]
    fn well_known_types_need_their_keys() {
        for (type_, expected) in [
            (
                "kubernetes.io/tls",
                "data[tls.crt]: Required value\ndata[tls.key]: Required value",
            ),
            (
                "kubernetes.io/dockerconfigjson",
                "data[.dockerconfigjson]: Required value",
            ),
            (
                "kubernetes.io/basic-auth",
                "data[username]: Required value\ndata[password]: Required value",
            ),
            (
                "kubernetes.io/service-account-token",
                "metadata.annotations[kubernetes.io/service-account.name]: Required value",
            ),
            ("example.com/own", ""),
        ] {
            assert_eq!(
                invalid(
                    kind("", "secrets"),
                    &format!("{{type: {type_}, data: {{}}}}")
                ),
                expected,
                "{type_}"
            );
        }
    }

    #[test]
    fn the_type_is_immutable() {
        assert_eq!(
            invalid_update(kind("", "secrets"), "{type: b}", "{type: a}"),
            "type: Invalid value: \"b\": field is immutable"
        );
    }

    #[test]
    fn the_row_counts_keys() {
        assert_eq!(
            row(
                kind("", "secrets"),
                "{metadata: {name: s}, type: Opaque, data: {a: YQ==}}"
            ),
            "s | Opaque | 1 | <unknown>"
        );
    }

    #[test]
    fn a_key_pair_without_certificate_or_key_gets_a_warning() {
        let warnings = |chain: &str, key: &str| {
            let pem = |label: &str| {
                STANDARD.encode(format!(
                    "-----BEGIN {label}-----\r\nAA==\r\n-----END {label}-----\r\n"
                ))
            };
            Secret
                .warnings(&json!({"type": "kubernetes.io/tls", "data": {"tls.crt": pem(chain), "tls.key": pem(key)}}))
                .concat()
        };

        assert_eq!(warnings("CERTIFICATE", "EC PRIVATE KEY"), "");
        assert!(warnings("PRIVATE KEY", "CERTIFICATE").ends_with("may have been switched"));
        assert!(warnings("CERTIFICATE", "CERTIFICATE").contains("a certificate rather than a key"));
    }

    #[test]
    fn a_login_of_the_wrong_type_is_not_quoted() {
        let secret = r#"{type: kubernetes.io/dockercfg, stringData: {.dockercfg: '"password"'}}"#;
        let errors = invalid(kind("", "secrets"), secret);
        assert!(errors.ends_with(">\": must be a JSON object"), "{errors}");
    }
}
