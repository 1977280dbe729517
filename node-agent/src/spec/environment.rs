//! Builds the environment variables of a container.
//!
//! Later sources override earlier ones: image, Services, `envFrom`, `env`. PATH and HOME have
//! defaults. The caller fetches the objects in [`references`] first, so that nothing here blocks.

mod expansion;
mod file;
pub(crate) mod services;

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, FileKeySelector, Pod};

pub(crate) use self::expansion::{Budget, TooLarge, expand};
use super::downward_api::{self, Facts, FieldError};
use super::references::{Objects, References};
use crate::runtime::raw_bytes;

/// PATH, unless the image or the pod sets it.
pub(crate) const PATH_DEFAULT: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum EnvironmentError {
    #[error("configmap \"{0}\" not found")]
    NoConfigMap(String),
    #[error("secret \"{0}\" not found")]
    NoSecret(String),
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    NoKey {
        kind: &'static str,
        namespace: String,
        name: String,
        key: String,
    },
    #[error("{0}")]
    Field(#[from] FieldError),
    #[error("{0}")]
    File(#[from] file::Malformed),
    #[error("{0}")]
    TooLarge(#[from] TooLarge),
    #[error("environment variable key {key:?} not found in file {path:?}")]
    NotInFile { key: String, path: String },
}

/// The objects that a container's environment refers to.
pub(crate) fn references(container: &Container) -> References {
    let mut references = References::default();
    for source in container.env_from.iter().flatten() {
        references.config_maps.extend(
            source
                .config_map_ref
                .as_ref()
                .map(|reference| reference.name.clone()),
        );
        references.secrets.extend(
            source
                .secret_ref
                .as_ref()
                .map(|reference| reference.name.clone()),
        );
    }

    for from in container
        .env
        .iter()
        .flatten()
        .filter_map(|variable| variable.value_from.as_ref())
    {
        references.config_maps.extend(
            from.config_map_key_ref
                .as_ref()
                .map(|reference| reference.name.clone()),
        );
        references.secrets.extend(
            from.secret_key_ref
                .as_ref()
                .map(|reference| reference.name.clone()),
        );
    }
    references
}

pub(crate) struct Inputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub image: &'a [String],
    pub services: &'a [(String, String)],
    pub objects: &'a Objects,
    pub facts: &'a Facts,
    pub hostname: &'a str,
    /// The user's home directory, from the image's `/etc/passwd`.
    pub home: Option<&'a str>,
}

/// The variables in a stable order, each name once.
pub(crate) fn build(inputs: &Inputs<'_>) -> Result<Vec<(String, String)>, EnvironmentError> {
    let own = own_variables(inputs)?;
    let mut out = Variables::default();
    for (key, value) in inputs
        .image
        .iter()
        .filter_map(|entry| entry.split_once('='))
    {
        out.set(key, value.to_owned());
    }
    out.set("HOSTNAME", inputs.hostname.to_owned());
    if inputs.container.tty == Some(true) {
        out.set_default("TERM", "xterm");
    }

    for (key, value) in inputs
        .services
        .iter()
        .filter(|(key, _)| own.get(key).is_none())
    {
        out.set(key, value.clone());
    }
    for (key, value) in own.entries {
        out.set(&key, value);
    }

    out.set_default("PATH", PATH_DEFAULT);
    out.set_default("HOME", inputs.home.unwrap_or("/"));
    Ok(out.entries)
}

fn own_variables(inputs: &Inputs<'_>) -> Result<Variables, EnvironmentError> {
    let mut own = Variables::default();
    let mut budget = Budget::default();

    for source in inputs.container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &source.config_map_ref {
            match inputs.objects.config_maps.get(&reference.name) {
                Some(map) => {
                    for (key, value) in map.data.iter().flatten() {
                        budget.charge(prefix.len() + key.len() + value.len())?;
                        own.set(&format!("{prefix}{key}"), value.clone());
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(EnvironmentError::NoConfigMap(reference.name.clone())),
            }
        }

        if let Some(reference) = &source.secret_ref {
            match inputs.objects.secrets.get(&reference.name) {
                Some(secret) => {
                    for (key, value) in secret.data.iter().flatten() {
                        budget.charge(prefix.len() + key.len() + value.0.len())?;
                        own.set(&format!("{prefix}{key}"), raw_bytes::encode(&value.0));
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(EnvironmentError::NoSecret(reference.name.clone())),
            }
        }
    }

    // In order, because a value can refer to earlier variables only.
    for variable in inputs.container.env.iter().flatten() {
        if let Some(value) = value_of(inputs, &own, variable, &mut budget)? {
            own.set(&variable.name, value);
        }
    }
    Ok(own)
}

/// The value of one entry of `env`; `None` if its optional source does not exist.
fn value_of(
    inputs: &Inputs<'_>,
    own: &Variables,
    variable: &EnvVar,
    budget: &mut Budget,
) -> Result<Option<String>, EnvironmentError> {
    if let Some(text) = variable.value.as_deref().filter(|text| !text.is_empty()) {
        let service = |name: &str| {
            inputs
                .services
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
        };
        return Ok(Some(expand(
            text,
            |name| own.get(name).or_else(|| service(name)),
            budget,
        )?));
    }

    let Some(from) = &variable.value_from else {
        return Ok(Some(String::new()));
    };
    let value = value_from(inputs, from)?;
    budget.charge(value.as_ref().map_or(0, String::len))?;
    Ok(value)
}

fn value_from(
    inputs: &Inputs<'_>,
    from: &EnvVarSource,
) -> Result<Option<String>, EnvironmentError> {
    let namespace = || inputs.pod.metadata.namespace.clone().unwrap_or_default();
    if let Some(selector) = &from.field_ref {
        return Ok(Some(downward_api::field(
            inputs.pod,
            inputs.facts,
            selector,
        )?));
    }
    if let Some(selector) = &from.resource_field_ref {
        return Ok(Some(downward_api::resource(
            inputs.pod,
            inputs.facts,
            Some(inputs.container),
            selector,
        )?));
    }

    if let Some(FileKeySelector {
        volume_name,
        path,
        key,
        optional,
    }) = from.file_key_ref.clone()
    {
        let text = inputs
            .objects
            .files
            .get(&(volume_name, path.clone()))
            .map_or("", String::as_str);
        return match file::lookup(text, &key)? {
            None if optional != Some(true) => Err(EnvironmentError::NotInFile { key, path }),
            value => Ok(value),
        };
    }

    if let Some(selector) = &from.config_map_key_ref {
        let name = &selector.name;
        let key = &selector.key;
        let optional = selector.optional == Some(true);
        let Some(map) = inputs.objects.config_maps.get(name) else {
            return if optional {
                Ok(None)
            } else {
                Err(EnvironmentError::NoConfigMap(name.clone()))
            };
        };
        return match map.data.as_ref().and_then(|data| data.get(key)) {
            Some(value) => Ok(Some(value.clone())),
            None if optional => Ok(None),
            None => Err(EnvironmentError::NoKey {
                kind: "ConfigMap",
                namespace: namespace(),
                name: name.clone(),
                key: key.clone(),
            }),
        };
    }

    if let Some(selector) = &from.secret_key_ref {
        let name = &selector.name;
        let key = &selector.key;
        let optional = selector.optional == Some(true);
        let Some(secret) = inputs.objects.secrets.get(name) else {
            return if optional {
                Ok(None)
            } else {
                Err(EnvironmentError::NoSecret(name.clone()))
            };
        };
        return match secret.data.as_ref().and_then(|data| data.get(key)) {
            Some(value) => Ok(Some(raw_bytes::encode(&value.0))),
            None if optional => Ok(None),
            None => Err(EnvironmentError::NoKey {
                kind: "Secret",
                namespace: namespace(),
                name: name.clone(),
                key: key.clone(),
            }),
        };
    }
    Ok(Some(String::new()))
}

#[derive(Default)]
struct Variables {
    entries: Vec<(String, String)>,
    positions: HashMap<String, usize>,
}

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        Some(&self.entries[*self.positions.get(name)?].1)
    }

    fn set(&mut self, name: &str, value: String) {
        if let Some(position) = self.positions.get(name) {
            self.entries[*position].1 = value;
        } else {
            self.positions.insert(name.to_owned(), self.entries.len());
            self.entries.push((name.to_owned(), value));
        }
    }

    fn set_default(&mut self, name: &str, value: &str) {
        if self.get(name).is_none() {
            self.set(name, value.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use expect_test::{Expect, expect};
    use k8s_openapi::api::core::v1::{ConfigMap, Secret};
    use serde_json::json;

    use super::*;

    fn objects() -> Objects {
        let map: ConfigMap =
            serde_json::from_value(json!({"data": {"color": "blue", "A": "map"}})).unwrap();
        let secret: Secret =
            serde_json::from_value(json!({"data": {"token": "c2VjcmV0"}})).unwrap();
        Objects {
            files: Default::default(),
            config_maps: BTreeMap::from([("m".into(), map)]),
            secrets: BTreeMap::from([("s".into(), secret)]),
        }
    }

    fn check(container: serde_json::Value, expected: Expect) {
        let mut container = container;
        container["name"] = json!("c");
        let container: Container = serde_json::from_value(container).unwrap();
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}})).unwrap();
        let services = [
            ("DB_PORT".to_owned(), "tcp://10.0.0.1:1".to_owned()),
            ("A".to_owned(), "service".to_owned()),
        ];
        let (objects, facts) = (objects(), Facts::default());
        let image = ["PATH=/bin".to_owned(), "A=image".to_owned()];
        let inputs = Inputs {
            pod: &pod,
            container: &container,
            image: &image,
            services: &services,
            objects: &objects,
            facts: &facts,
            hostname: "p",
            home: Some("/root"),
        };
        let text = match build(&inputs) {
            Ok(variables) => variables
                .into_iter()
                .map(|(key, value)| format!("{key}={value}\n"))
                .collect(),
            Err(error) => format!("error: {error}\n"),
        };
        expected.assert_eq(&text);
    }

    #[test]
    fn later_sources_override_earlier_ones() {
        check(
            json!({"envFrom": [{"configMapRef": {"name": "m"}}, {"prefix": "S_", "secretRef": {"name": "s"}}],
                   "env": [{"name": "A", "value": "$(A)+own"}, {"name": "B", "value": "$(DB_PORT) $(C)"}, {"name": "C", "value": "c"},
                           {"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]}),
            expect![[r#"
                PATH=/bin
                A=map+own
                HOSTNAME=p
                DB_PORT=tcp://10.0.0.1:1
                color=blue
                S_token=secret
                B=tcp://10.0.0.1:1 $(C)
                C=c
                NAME=p
                HOME=/root
            "#]],
        );
    }

    #[test]
    fn errors_name_missing_required_sources() {
        let key_of = |kind: &str, name: &str, key: &str, optional: bool| json!({"env": [{"name": "X", "valueFrom": {kind: {"name": name, "key": key, "optional": optional}}}]});
        check(
            json!({"envFrom": [{"configMapRef": {"name": "none"}}]}),
            expect![[r#"
            error: configmap "none" not found
        "#]],
        );
        check(
            key_of("secretKeyRef", "none", "k", false),
            expect![[r#"
            error: secret "none" not found
        "#]],
        );
        check(
            key_of("configMapKeyRef", "m", "k", false),
            expect![[r#"
            error: couldn't find key k in ConfigMap ns/m
        "#]],
        );
        check(
            key_of("configMapKeyRef", "m", "k", true),
            expect![[r#"
            PATH=/bin
            A=service
            HOSTNAME=p
            DB_PORT=tcp://10.0.0.1:1
            HOME=/root
        "#]],
        );
    }

    #[test]
    fn a_variable_that_keeps_doubling_is_refused() {
        let env = vec![json!({"name": "A", "value": "$(A)$(A)"}); 20];
        check(
            json!({"env": env}),
            expect!["error: variables expand to more than 2097152 bytes\n"],
        );
    }
}
