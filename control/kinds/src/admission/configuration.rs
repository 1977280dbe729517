//! Reads an `AdmissionConfiguration`, the file with the settings of admission plugins.
//!
//! Only PodSecurity has settings. Those of other plugins are refused, because most of them restrict
//! what a cluster admits. The exception is EventRateLimit, which hardening guides put into the same
//! file and which only guards against load.

use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::pod_security;

#[derive(Clone, Debug, Default)]
pub struct Configuration {
    pub pod_security: pod_security::Settings,
    /// What the file says without effect.
    pub warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    plugins: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    #[serde(default)]
    path: String,
    configuration: Option<Value>,
}

impl Configuration {
    /// `load` returns the text of a file that a plugin's `path` names.
    ///
    /// # Errors
    /// What is wrong, and where.
    pub fn read(text: &str, load: impl Fn(&str) -> Result<String, String>) -> Result<Self, String> {
        let File {
            api_version,
            kind,
            plugins,
        } = strict(text)?;
        let versions = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
        if kind != "AdmissionConfiguration" || !versions.contains(&api_version.as_str()) {
            return Err(format!(
                "{api_version:?} {kind:?} is not an AdmissionConfiguration of {}",
                versions[0]
            ));
        }

        let mut all = Self::default();
        for (index, entry) in plugins.iter().enumerate() {
            let in_entry = |invalid: Invalid| invalid.within_item("plugins", index);
            if plugins[..index]
                .iter()
                .any(|earlier| earlier.name == entry.name)
            {
                let twice = Invalid::at("name", format!("{:?} is listed twice", entry.name));
                return Err(in_entry(twice).into());
            }

            all.add(entry, |path| load(path).map_err(Invalid::new))
                .map_err(in_entry)?;
        }
        Ok(all)
    }

    fn add(
        &mut self,
        entry: &Entry,
        load: impl Fn(&str) -> Result<String, Invalid>,
    ) -> Result<(), Invalid> {
        match (
            entry.name.as_str(),
            &entry.configuration,
            entry.path.as_str(),
        ) {
            ("PodSecurity", None, "") => {}
            ("PodSecurity", Some(inline), path) => {
                self.pod_security = pod_security::Settings::parse(inline)
                    .map_err(|why| Invalid::at("configuration", why))?;
                if !path.is_empty() {
                    self.warnings.push(format!(
                        "PodSecurity has a configuration, so its path {path:?} is ignored"
                    ));
                }
            }
            ("PodSecurity", None, path) => {
                let settings =
                    load(path).and_then(|text| pod_security::Settings::parse(&strict(&text)?));
                self.pod_security =
                    settings.map_err(|why| Invalid::at("path", format!("{path:?}: {why}")))?;
            }
            ("EventRateLimit", ..) => {
                self.warnings.push(
                    "Kontiki has no plugin EventRateLimit, so its limits do not apply".to_owned(),
                );
            }
            (other, ..) => {
                return Err(Invalid::at(
                    "name",
                    format!("{other:?} cannot be configured; only PodSecurity can"),
                ));
            }
        }
        Ok(())
    }
}

/// A repeated key is an error: its second value could silently weaken the first.
fn strict<T: DeserializeOwned>(text: &str) -> Result<T, Invalid> {
    match yaml::duplicates(text.as_bytes(), 1).pop() {
        Some(duplicate) => Err(Invalid::new(duplicate)),
        None => yaml::from_slice(text.as_bytes()).map_err(Invalid::new),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    const HEAD: &str =
        "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";

    fn read(plugins: &str) -> Result<Configuration, String> {
        let text = format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{plugins}]"
        );
        Configuration::read(&text, |path| match path {
            "psa.yaml" => Ok(format!(
                "{{{}, defaults: {{enforce: baseline}}}}",
                HEAD.replace("/v1", "/v1beta1")
            )),
            _ => Err("no such file".to_owned()),
        })
    }

    fn inline(fields: &str) -> String {
        format!("{{name: PodSecurity, path: '', configuration: {{{HEAD}, {fields}}}}}")
    }

    #[test]
    fn settings_are_inline_or_in_another_file() {
        let inline = read(&inline(
            "defaults: {enforce: baseline, warn: '', audit: }, exemptions: ",
        ))
        .unwrap();
        let apart =
            read("{name: PodSecurity, path: psa.yaml}, {name: EventRateLimit, path: limits.yaml}")
                .unwrap();
        assert_eq!(inline.pod_security, apart.pod_security);
        assert_ne!(inline.pod_security, pod_security::Settings::default());
        assert!(inline.warnings.is_empty() && apart.warnings[0].contains("EventRateLimit"));
    }

    #[test]
    fn mistakes_are_refused_by_name() {
        let plugins = [
            inline("default: {}"),
            inline("defaults: {enforce: strict}"),
            inline("defaults: {warn-version: 1.30}"),
            inline("defaults: {enforceVersion: latest}"),
            inline("defaults: {enforce: restricted, enforce: privileged}"),
            inline("exemptions: {namespaces: kube-system}"),
            inline("exemptions: {namespaces: [kube-*]}"),
            inline("exemptions: {usernames: [ann, ann]}"),
            inline("").replace("/v1", "/v2"),
            "{name: PodSecurity, path: other.yaml}".to_owned(),
            "{name: PodSecurity}, {name: PodSecurity}".to_owned(),
            "{name: ImagePolicyWebhook, path: images.yaml}".to_owned(),
        ];
        expect![[r#"
            plugins[0].configuration: unknown field "default", expected one of apiVersion, kind, defaults, exemptions
            plugins[0].configuration: defaults.enforce: "strict" must be one of privileged, baseline, restricted
            plugins[0].configuration: defaults.warn-version: 1.3 must be "latest" or "v1.x"
            plugins[0].configuration: defaults: unknown field "enforceVersion", expected one of enforce, enforce-version, warn, warn-version, audit, audit-version
            line 3: key "enforce" already set in map
            plugins[0].configuration: exemptions.namespaces: must be a list of names: invalid type: string "kube-system", expected a sequence
            plugins[0].configuration: exemptions.namespaces[0]: "kube-*": a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')
            plugins[0].configuration: exemptions.usernames[1]: "ann": is listed twice
            plugins[0].configuration: "pod-security.admission.config.k8s.io/v2" "PodSecurityConfiguration" is not a PodSecurityConfiguration of pod-security.admission.config.k8s.io/v1
            plugins[0].path: "other.yaml": no such file
            plugins[1].name: "PodSecurity" is listed twice
            plugins[0].name: "ImagePolicyWebhook" cannot be configured; only PodSecurity can"#]].assert_eq(&plugins.map(|plugins| read(&plugins).unwrap_err()).join("\n"));
    }
}
