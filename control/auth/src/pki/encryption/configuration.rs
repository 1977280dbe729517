//! kube-apiserver's `EncryptionConfiguration`: which providers protect which resources.

use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::{bytes, yaml};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::key::{Cipher, Key};

pub(super) const API_VERSION: &str = "apiserver.config.k8s.io/v1";
pub const KIND: &str = "EncryptionConfiguration";

/// One key, or `None` for `identity`, which stores plain text.
pub type Provider = Option<Key>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// Where it was read, for error messages.
    pub file: String,
    pub rules: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// May be `*`, as may the group.
    pub resource: String,
    pub group: String,
    /// The first one writes, and all read.
    pub providers: Vec<Provider>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    resources: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    providers: Vec<Choice>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Choice {
    identity: Option<Identity>,
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
    kms: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Identity {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    #[serde(default)]
    keys: Vec<NamedSecret>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedSecret {
    name: String,
    secret: String,
}

impl Configuration {
    /// Parses the text of `file`.
    ///
    /// # Errors
    /// Says what is wrong, without quoting a key.
    pub fn parse(file: &str, text: &str) -> Result<Self, String> {
        let parsed: File = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
        if (parsed.api_version.as_str(), parsed.kind.as_str()) != (API_VERSION, KIND) {
            return Err(format!("expected kind {KIND} of apiVersion {API_VERSION}"));
        }
        if parsed.resources.is_empty() {
            return Err("resources: at least one entry is required".to_owned());
        }

        let mut configuration = Self {
            file: file.to_owned(),
            rules: Vec::new(),
        };
        for (index, entry) in parsed.resources.into_iter().enumerate() {
            configuration
                .add(entry)
                .map_err(|invalid| invalid.within_item("resources", index))?;
        }
        Ok(configuration)
    }

    fn add(&mut self, entry: Entry) -> Result<(), Invalid> {
        if entry.resources.is_empty() || entry.providers.is_empty() {
            return Err(Invalid::new(
                "at least one resource and one provider are required",
            ));
        }

        let providers = entry
            .providers
            .into_iter()
            .map(Choice::providers)
            .collect::<Result<Vec<_>, _>>()?
            .concat();

        for name in &entry.resources {
            let (resource, group) = split(name)?;
            if let Some(mask) = self
                .rules
                .iter()
                .find(|rule| rule.resource == "*" && rule.covers(group, resource))
            {
                return Err(Invalid::new(format!(
                    "{name:?} is masked by the earlier \"*.{}\"",
                    mask.group
                )));
            }

            // A resource that is listed twice gets the providers of both entries.
            match self
                .rules
                .iter_mut()
                .find(|rule| rule.covers(group, resource))
            {
                Some(rule) => rule.providers.extend(providers.clone()),
                None => self.rules.push(Rule {
                    resource: resource.to_owned(),
                    group: group.to_owned(),
                    providers: providers.clone(),
                }),
            }
        }
        Ok(())
    }

    /// `None` for a resource that the file does not mention.
    pub fn providers(&self, group: &str, resource: &str) -> Option<&[Provider]> {
        self.rules
            .iter()
            .find(|rule| rule.covers(group, resource))
            .map(|rule| &rule.providers[..])
    }

    pub fn has_keys(&self) -> bool {
        self.rules
            .iter()
            .flat_map(|rule| &rule.providers)
            .any(Option::is_some)
    }
}

/// Equal for configurations that encrypt and decrypt alike, however their files are laid out. Empty
/// without one.
pub fn digest(configuration: Option<&Configuration>) -> String {
    let Some(configuration) = configuration else {
        return String::new();
    };

    let describe = |key: &Key| format!("{key:?}{}", bytes::encode(key.secret()));
    let mut rules = Vec::new();
    for rule in &configuration.rules {
        let providers = rule.providers.iter();
        let keys: Vec<_> = providers.map(|key| key.as_ref().map(describe)).collect();
        rules.push((&rule.resource, &rule.group, keys));
    }
    rules.sort();

    let text = serde_json::to_vec(&rules).expect("strings serialize to JSON");
    bytes::encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &text).as_ref())
}

impl Rule {
    fn covers(&self, group: &str, resource: &str) -> bool {
        let covers = |pattern: &str, name: &str| pattern == "*" || pattern == name;
        covers(&self.group, group) && covers(&self.resource, resource)
    }
}

/// Splits `resource.group`, and refuses names that would silently match nothing.
fn split(name: &str) -> Result<(&str, &str), Invalid> {
    let (resource, group) = name.split_once('.').unwrap_or((name, ""));
    let why = match (resource, group) {
        _ if name == "*" => {
            "use \"*.\" for all resources of the core group, or \"*.*\" for all resources"
        }
        _ if name.contains(char::is_uppercase) => "names of resources are lower-case and plural",
        ("", _) => "the name of the resource is missing",
        (_, "events.k8s.io") => "these objects are stored as \"events\"",
        (_, "extensions") => "the group \"extensions\" has been removed",
        (resource, "*") if resource != "*" => "only \"*.*\" may span groups",
        _ => return Ok((resource, group)),
    };
    Err(Invalid::new(format!("{name:?}: {why}")))
}

impl Choice {
    fn providers(self) -> Result<Vec<Provider>, Invalid> {
        let Self {
            identity,
            aesgcm,
            aescbc,
            secretbox,
            kms,
        } = self;
        if kms.is_some() {
            return Err(Invalid::new(
                "the provider kms is not supported: use aesgcm, aescbc or secretbox",
            ));
        }

        let ciphers = [
            (Cipher::AesGcm, aesgcm),
            (Cipher::AesCbc, aescbc),
            (Cipher::Secretbox, secretbox),
        ];
        let given: Vec<_> = ciphers
            .into_iter()
            .filter_map(|(cipher, keys)| Some((cipher, keys?.keys)))
            .collect();

        match (identity, &given[..]) {
            (Some(Identity {}), []) => Ok(vec![None]),
            (None, [(cipher, keys)]) if keys.is_empty() => {
                Err(Invalid::new(format!("{} has no keys", cipher.name())))
            }
            (None, [(cipher, keys)]) => keys
                .iter()
                .map(|key| key.decode(*cipher).map(Some))
                .collect(),
            _ => Err(Invalid::new(
                "each provider is exactly one of `identity: {}`, aesgcm, aescbc and secretbox",
            )),
        }
    }
}

impl NamedSecret {
    fn decode(&self, cipher: Cipher) -> Result<Key, Invalid> {
        if self.name.is_empty() {
            return Err(Invalid::new(format!(
                "a key of {} has no name",
                cipher.name()
            )));
        }

        let secret = bytes::decode(&self.secret)
            .map_err(|_| Invalid::new(format!("the key {:?} is not base64", self.name)))?;
        Key::new(cipher, &self.name, secret).map_err(Invalid::new)
    }
}
