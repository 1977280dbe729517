//! Converts what kube-apiserver has stored into what a server reads.
//!
//! The keys are the same. A built-in object becomes JSON of the one version that is served, with
//! the defaults that kube-apiserver would have added when reading it.

use std::collections::HashMap;
use std::fmt;

use anyhow::{Result, anyhow};
use kontiki_api::mvccpb::KeyValue;
use kontiki_auth::pki::encryption::configuration::{Configuration, Provider};
use kontiki_auth::pki::encryption::key::ENCRYPTED;
use kontiki_kinds::catalog::{self, Kind};
use kontiki_schema::{protobuf, stored};
use serde_json::Value;

use super::definitions;

const REGISTRY: &str = "/registry/";
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

/// kube-apiserver's own bookkeeping, below its prefix.
const INTERNAL: [&str; 4] = ["health", "masterleases", "peerserverleases", "ranges"];
/// kube-apiserver's bookkeeping outside its prefix, and what a Kontiki cluster may have left there.
const INTERNAL_OUTSIDE: [&str; 2] = ["compact_rev_key", "/kontiki/"];

/// Former versions whose fields have the same names and numbers as in the served version. That
/// holds for the resource beside the version, or else for all of its resources.
const SAME_LAYOUT: [(&str, Option<&str>); 11] = [
    ("admissionregistration.k8s.io/v1alpha1", None),
    ("admissionregistration.k8s.io/v1beta1", None),
    ("apiregistration.k8s.io/v1beta1", None),
    ("batch/v1beta1", None),
    ("certificates.k8s.io/v1beta1", Some("clustertrustbundles")),
    ("flowcontrol.apiserver.k8s.io/v1beta3", None),
    ("networking.k8s.io/v1beta1", Some("ipaddresses")),
    ("networking.k8s.io/v1beta1", Some("servicecidrs")),
    ("resource.k8s.io/v1beta2", None),
    ("storage.k8s.io/v1beta1", None),
    ("storagemigration.k8s.io/v1beta1", None),
];

pub(super) struct Converter {
    /// kube-apiserver's `--etcd-prefix`, between slashes.
    prefix: String,
    encryption: Option<Configuration>,
    /// The kinds, by their storage prefix.
    kinds: HashMap<&'static str, &'static Kind>,
}

/// What a key of the old store holds.
pub(super) enum Entry {
    /// An object, as a server stores it.
    Object(Resource, Value),
    /// An object that cannot be converted, and a text with its key and the reason.
    Unreadable(Resource, String),
    /// Bookkeeping of the old control plane, which is dropped.
    Internal,
    /// Another program's data, which stays as it is.
    Foreign,
}

/// Why a stored object cannot be converted.
#[derive(Debug)]
enum Unconvertible {
    NotServed,
    NotJson,
    Protobuf(String),
    FormerVersion(String),
    OtherKind { expected: String },
    WrongType { path: String },
}

impl fmt::Display for Unconvertible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotServed => f.write_str("Kontiki does not serve this resource"),
            Self::NotJson => f.write_str("it is not a JSON object"),
            Self::Protobuf(message) => f.write_str(message),
            Self::FormerVersion(version) => {
                write!(f, "it is stored as {version}, which has no equivalent")
            }
            Self::OtherKind { expected } => write!(f, "it is no {expected}"),
            Self::WrongType { path } => write!(f, "{path} has a wrong type or format"),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resource {
    pub group: String,
    pub plural: String,
}

impl Resource {
    /// Returns the name as kubectl takes it.
    pub(super) fn name(&self) -> String {
        match self.group.as_str() {
            "" => self.plural.clone(),
            group => format!("{}.{group}", self.plural),
        }
    }
}

impl Converter {
    pub(super) fn new(prefix: Option<&str>, encryption: Option<Configuration>) -> Self {
        let stored = catalog::kinds().iter();
        let stored = stored.filter(|kind| kind.is_stored() && !kind.strategy.is_converted());
        Self {
            prefix: format!("/{}/", prefix.unwrap_or(REGISTRY).trim_matches('/')),
            encryption,
            kinds: stored
                .map(|kind| (kind.storage_prefix.as_str(), &**kind))
                .collect(),
        }
    }

    /// Tells what a key of the old store holds, and converts it if it is an object.
    ///
    /// # Errors
    /// If the value cannot be decrypted.
    pub(super) fn read(&self, kv: &KeyValue) -> Result<Entry> {
        let key = String::from_utf8_lossy(&kv.key);
        let Some(path) = key.strip_prefix(&self.prefix) else {
            let is_internal = INTERNAL_OUTSIDE.iter().any(|own| key.starts_with(own));
            return Ok(if is_internal {
                Entry::Internal
            } else {
                Entry::Foreign
            });
        };

        let mut segments = path.split('/');
        let first = segments.next().unwrap_or_default();
        let second = segments.next().unwrap_or_default();
        if INTERNAL.contains(&first) {
            return Ok(Entry::Internal);
        }

        let nested = format!("{first}/{second}");
        let kind = self.kinds.get(first).or(self.kinds.get(nested.as_str()));
        let (group, plural) = match kind {
            Some(kind) => (kind.group.as_str(), kind.resource.as_str()),
            // The group of a custom resource has a dot.
            None if first.contains('.') => (first, second),
            None => ("", first),
        };
        let resource = Resource {
            group: group.to_owned(),
            plural: plural.to_owned(),
        };

        let decrypted = self.decrypt(&resource, kv)?;
        let plain = decrypted.as_deref().unwrap_or(&kv.value);
        let object = match kind {
            Some(kind) => built_in(kind, plain),
            None if group.is_empty() => Err(Unconvertible::NotServed),
            None => json(plain),
        };
        Ok(match object {
            Ok(object) => Entry::Object(resource, object),
            Err(why @ Unconvertible::FormerVersion(_)) => {
                let cure = format!(
                    "kubectl get {} -A -o json | kubectl replace -f -",
                    resource.name()
                );
                let text =
                    format!("{key}: {why}. To store them anew, run in the old cluster: `{cure}`");
                Entry::Unreadable(resource, text)
            }
            Err(why) => Entry::Unreadable(resource, format!("{key}: {why}")),
        })
    }

    /// Whether the key begins with an API group, as those of all custom resources do.
    pub(super) fn is_in_a_group(&self, kv: &KeyValue) -> bool {
        let path = kv.key.strip_prefix(self.prefix.as_bytes());
        let first = path.and_then(|path| path.split(|&byte| byte == b'/').next());
        first.is_some_and(|segment| segment.contains(&b'.'))
    }

    /// Returns what the new store has for a key. An unreadable object is left out, since the report
    /// has named it.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(super) fn convert(&self, kv: KeyValue) -> Result<Option<KeyValue>> {
        let (resource, object) = match self.read(&kv)? {
            Entry::Object(resource, object) => (resource, object),
            Entry::Foreign => return Ok(Some(kv)),
            Entry::Unreadable(..) | Entry::Internal => return Ok(None),
        };

        let key = [REGISTRY.as_bytes(), &kv.key[self.prefix.len()..]].concat();
        let plain = serde_json::to_vec(&object)?;
        let value = match self.providers(&resource).first() {
            Some(Some(writer)) => writer.encrypt(&key, &plain),
            Some(None) | None => plain,
        };
        Ok(Some(KeyValue {
            key: key.into(),
            value: value.into(),
            ..kv
        }))
    }

    fn providers(&self, Resource { group, plural }: &Resource) -> &[Provider] {
        let encryption = self.encryption.as_ref();
        let providers = encryption.and_then(|encryption| encryption.providers(group, plural));
        providers.unwrap_or_default()
    }

    /// Decrypts a value. Returns `None` if the value is plain text.
    fn decrypt(&self, resource: &Resource, kv: &KeyValue) -> Result<Option<Vec<u8>>> {
        if !kv.value.starts_with(ENCRYPTED.as_bytes()) {
            return Ok(None);
        }

        // AES-CBC has no checksum, so a wrong key may yield noise.
        let is_object = |plain: &Vec<u8>| plain.starts_with(PROTOBUF_MAGIC) || json(plain).is_ok();
        let mut keys = self.providers(resource).iter().flatten();
        let plain = keys.find_map(|key| key.decrypt(&kv.key, &kv.value).filter(is_object));

        plain.map(Some).ok_or_else(|| {
            // `k8s:enc:PROVIDER:v1:NAME:`
            let parts = kv.value.split(|byte| *byte == b':');
            let name = parts
                .map(String::from_utf8_lossy)
                .nth(4)
                .unwrap_or_default();
            let file = self.encryption.as_ref().map(|encryption| &*encryption.file);
            anyhow!(
                "cannot decrypt {}: the encryption key {name:?} is wrong, or missing from {}",
                kv.key.escape_ascii(),
                file.unwrap_or("kube-apiserver's --encryption-provider-config")
            )
        })
    }
}

fn json(plain: &[u8]) -> Result<Value, Unconvertible> {
    let object = stored::parse(plain).filter(Value::is_object);
    object.ok_or(Unconvertible::NotJson)
}

/// Decodes an object of a built-in kind, as the version that is served.
fn decode(kind: &Kind, plain: &[u8]) -> Result<Value, Unconvertible> {
    let served = kind.api_version();

    if plain.starts_with(PROTOBUF_MAGIC) {
        let version =
            protobuf::api_version(plain).map_err(|error| Unconvertible::Protobuf(error.message))?;
        ensure_same_layout(kind, version)?;
        return protobuf::decode_as(plain, &served)
            .map_err(|error| Unconvertible::Protobuf(error.message));
    }

    let mut object = json(plain)?;
    match object["apiVersion"].as_str().unwrap_or_default() {
        definitions::STORED_VERSION => definitions::to_v1(&mut object),
        version => ensure_same_layout(kind, version)?,
    }
    object["apiVersion"] = served.into();
    Ok(object)
}

fn ensure_same_layout(kind: &Kind, version: &str) -> Result<(), Unconvertible> {
    let is_listed = SAME_LAYOUT.iter().any(|(former, only)| {
        *former == version && only.is_none_or(|resource| resource == kind.resource)
    });

    if is_listed || version == kind.api_version() {
        Ok(())
    } else {
        Err(Unconvertible::FormerVersion(version.to_owned()))
    }
}

/// Converts a stored object of a built-in kind into the form in which a server stores it.
fn built_in(kind: &Kind, plain: &[u8]) -> Result<Value, Unconvertible> {
    let mut object = decode(kind, plain)?;

    if object["kind"] != kind.kind {
        return Err(Unconvertible::OtherKind {
            expected: kind.kind.clone(),
        });
    }
    stored::check_types(kind.type_ref(), &object)
        .map_err(|path| Unconvertible::WrongType { path })?;
    kind.strategy.default(&mut object);

    // A server relies on this form of the metadata to serve an object without parsing it.
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("resourceVersion");
        metadata.sort_keys();
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use kontiki_auth::pki::encryption::configuration::Rule;
    use kontiki_auth::pki::encryption::key::{Cipher, Key};
    use kontiki_schema::Gvk;
    use serde_json::json;

    use super::*;

    fn encoded(api_version: &str, kind: &str, mut object: Value) -> Vec<u8> {
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        object["metadata"] = json!({"name": "a", "uid": "1"});
        protobuf::encode(&object, &Gvk::from_api_version(api_version, kind)).unwrap()
    }

    /// The same message in an envelope with another version. The last type in it counts.
    fn stored_as(api_version: &str, mut message: Vec<u8>) -> Vec<u8> {
        let length = u8::try_from(api_version.len()).unwrap();
        message.extend([0x0a, length + 2, 0x0a, length]);
        message.extend(api_version.as_bytes());
        message
    }

    fn kv(key: &str, value: impl Into<Vec<u8>>) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.into().into(),
            ..KeyValue::default()
        }
    }

    fn outcome(key: &str, value: impl Into<Vec<u8>>) -> String {
        match Converter::new(None, None).read(&kv(key, value)).unwrap() {
            Entry::Object(resource, object) => {
                format!("{} {}", resource.name(), object["apiVersion"])
            }
            Entry::Unreadable(resource, _) => format!("{} unreadable", resource.name()),
            Entry::Internal => "internal".to_owned(),
            Entry::Foreign => "foreign".to_owned(),
        }
    }

    #[test]
    fn each_key_is_an_object_of_a_served_version_or_is_told_apart() {
        let class = encoded("resource.k8s.io/v1", "DeviceClass", json!({}));
        let [beta1, beta2] = ["resource.k8s.io/v1beta1", "resource.k8s.io/v1beta2"]
            .map(|version| stored_as(version, class.clone()));
        let scaler = encoded("autoscaling/v2", "HorizontalPodAutoscaler", json!({}));

        for (key, value, expected) in [
            (
                "minions/a",
                encoded("v1", "Node", json!({})),
                r#"nodes "v1""#,
            ),
            (
                "events/n/a",
                encoded("v1", "Event", json!({})),
                r#"events "v1""#,
            ),
            (
                "services/specs/n/a",
                encoded("v1", "Service", json!({})),
                r#"services "v1""#,
            ),
            (
                "horizontalpodautoscalers/n/a",
                scaler,
                r#"horizontalpodautoscalers.autoscaling "autoscaling/v2""#,
            ),
            (
                "deviceclasses/a",
                beta2,
                r#"deviceclasses.resource.k8s.io "resource.k8s.io/v1""#,
            ),
            (
                "deviceclasses/a",
                beta1,
                "deviceclasses.resource.k8s.io unreadable",
            ),
            (
                "pods/n/a",
                encoded("v1", "Node", json!({})),
                "pods unreadable",
            ),
            ("pods/n/a", b"k8s\0\xff".to_vec(), "pods unreadable"),
            ("leasecandidates/n/a", class, "leasecandidates unreadable"),
            (
                "a.io/pods/n/a",
                br#"{"apiVersion": "a.io/v9"}"#.to_vec(),
                r#"pods.a.io "a.io/v9""#,
            ),
            ("masterleases/192.0.2.1", Vec::new(), "internal"),
        ] {
            assert_eq!(outcome(&format!("/registry/{key}"), value), expected);
        }
        assert_eq!(outcome("/kontiki/pki/ca.key", ""), "internal");
        assert_eq!(outcome("/calico/a", ""), "foreign");
    }

    #[test]
    fn a_secret_is_encrypted_anew_for_its_new_key() {
        let key = |cipher, byte| Key::new(cipher, "first", vec![byte; 32]).unwrap();
        let with = |keys: &[&Key]| {
            let rule = Rule {
                resource: "secrets".to_owned(),
                group: String::new(),
                providers: keys.iter().map(|key| Some((*key).clone())).collect(),
            };
            let file = "keys.yaml".to_owned();
            Converter::new(
                Some("old"),
                Some(Configuration {
                    file,
                    rules: vec![rule],
                }),
            )
        };

        let [former, writer] = [key(Cipher::AesCbc, 1), key(Cipher::AesGcm, 2)];
        let secret = encoded("v1", "Secret", json!({"data": {"a": "Yg=="}}));
        let path = "/old/secrets/n/a";
        let old = kv(path, former.encrypt(path.as_bytes(), &secret));

        let new = with(&[&writer, &former])
            .convert(old.clone())
            .unwrap()
            .unwrap();
        assert_eq!(new.key, "/registry/secrets/n/a");
        let object = json(&writer.decrypt(&new.key, &new.value).unwrap()).unwrap();
        assert_eq!(object["data"], json!({"a": "Yg=="}));
        assert_eq!(object["metadata"]["uid"], "1");

        let refusal = with(&[&key(Cipher::AesCbc, 3)]).convert(old).unwrap_err();
        assert!(
            refusal.to_string().contains(r#"key "first" is wrong"#),
            "{refusal}"
        );
    }
}
