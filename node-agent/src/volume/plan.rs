//! Computes the files of volumes that are made of API objects, and the volume mounts of containers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{
    ConfigMapProjection, Container, DownwardAPIProjection, KeyToPath, Pod, PodSpec,
    SecretProjection, Volume, VolumeMount, VolumeProjection,
};

use crate::limits::PROJECTED_BYTES_MAX;
use crate::runtime::plan::{Mount, MountSource, Propagation};
use crate::spec::downward_api::Facts;
use crate::spec::environment::{Budget, TooLarge, expand};
use crate::spec::references::{Objects, References};
use crate::spec::security::requested_uid;
use crate::spec::{container_path, containers_of, downward_api, spec_of};

/// Files by their path in the volume.
pub type Contents = BTreeMap<String, FileContent>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileContent {
    pub bytes: Vec<u8>,
    pub mode: u32,
    /// `None` is root.
    pub owner: Option<u32>,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum VolumeError {
    #[error("configmap \"{0}\" not found")]
    NoConfigMap(String),
    #[error("secret \"{0}\" not found")]
    NoSecret(String),
    #[error("references non-existent config key: {0}")]
    NoConfigKey(String),
    #[error("references non-existent secret key: {0}")]
    NoSecretKey(String),
    #[error("{0:?} is not a path inside the volume")]
    Path(String),
    #[error("the contents are larger than {PROJECTED_BYTES_MAX} bytes")]
    TooLarge,
    #[error("volume \"{0}\" has a type that this node does not support")]
    Unsupported(String),
    #[error("volume \"{0}\" not found")]
    NoVolume(String),
    #[error("{0}")]
    Field(#[from] downward_api::FieldError),
    #[error("subPathExpr: {0}")]
    Expansion(#[from] TooLarge),
    #[error("missing value for {0}")]
    NoValue(String),
}

const MODE_DEFAULT: i32 = 0o644;

/// The objects that a volume's files come from.
pub fn references(volume: &Volume) -> References {
    let mut references = References::default();
    for source in projections(volume)
        .into_iter()
        .flat_map(|(sources, _)| sources)
    {
        references
            .config_maps
            .extend(source.config_map.map(|source| source.name));
        references
            .secrets
            .extend(source.secret.map(|source| source.name));
    }
    references
}

/// Whether the files may change while the pod runs.
pub fn is_refreshed(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
}

/// A volume made of API objects as the sources and default mode of a projected one, the general
/// case; `None` for other kinds.
fn projections(volume: &Volume) -> Option<(Vec<VolumeProjection>, i32)> {
    let mut single = VolumeProjection::default();
    let (sources, mode) = if let Some(source) = volume.config_map.clone() {
        single.config_map = Some(ConfigMapProjection {
            items: source.items,
            name: source.name,
            optional: source.optional,
        });
        (vec![single], source.default_mode)
    } else if let Some(source) = volume.secret.clone() {
        single.secret = Some(SecretProjection {
            items: source.items,
            name: source.secret_name.unwrap_or_default(),
            optional: source.optional,
        });
        (vec![single], source.default_mode)
    } else if let Some(source) = volume.downward_api.clone() {
        single.downward_api = Some(DownwardAPIProjection {
            items: source.items,
        });
        (vec![single], source.default_mode)
    } else {
        let source = volume.projected.clone()?;
        (source.sources.unwrap_or_default(), source.default_mode)
    };
    Some((sources, mode.unwrap_or(MODE_DEFAULT)))
}

/// What the files of a volume depend on.
pub struct Inputs<'a> {
    pub pod: &'a Pod,
    pub facts: &'a Facts,
    pub objects: &'a Objects,
    /// Service account tokens, trust bundles, keys and certificates, by their path in the volume.
    pub tokens: &'a BTreeMap<String, String>,
}

/// The files of a volume made of API objects; `None` for other kinds.
pub fn contents(volume: &Volume, inputs: &Inputs<'_>) -> Result<Option<Contents>, VolumeError> {
    let Some((sources, mode)) = projections(volume) else {
        return Ok(None);
    };

    let mut out = Projected::default();
    for source in &sources {
        project(&mut out, inputs, source, mode)?;
    }

    let clean = out
        .files
        .into_iter()
        .map(|(path, file)| clean_path(path).map(|path| (path, file)));
    clean.collect::<Result<_, _>>().map(Some)
}

/// The files of a volume so far. The limit applies as they are added, because a small spec can
/// name a large key thousands of times.
#[derive(Default)]
struct Projected {
    files: Contents,
    size_bytes: usize,
}

impl Projected {
    fn insert(&mut self, path: String, file: FileContent) -> Result<(), VolumeError> {
        self.size_bytes += file.bytes.len();
        if let Some(replaced) = self.files.insert(path, file) {
            self.size_bytes -= replaced.bytes.len();
        }

        if self.size_bytes > PROJECTED_BYTES_MAX {
            return Err(VolumeError::TooLarge);
        }
        Ok(())
    }
}

fn project(
    out: &mut Projected,
    inputs: &Inputs<'_>,
    source: &VolumeProjection,
    mode: i32,
) -> Result<(), VolumeError> {
    if let Some(source) = &source.config_map {
        let is_optional = source.optional == Some(true);
        match inputs.objects.config_maps.get(&source.name) {
            Some(map) => {
                let text = map
                    .data
                    .iter()
                    .flatten()
                    .map(|(key, value)| (key.as_str(), value.as_bytes()));
                let binary = map
                    .binary_data
                    .iter()
                    .flatten()
                    .map(|(key, value)| (key.as_str(), value.0.as_slice()));
                select(
                    out,
                    &text.chain(binary).collect(),
                    source.items.as_deref(),
                    mode,
                    is_optional,
                    VolumeError::NoConfigKey,
                )?;
            }
            None if is_optional => {}
            None => return Err(VolumeError::NoConfigMap(source.name.clone())),
        }
    }

    if let Some(source) = &source.secret {
        let is_optional = source.optional == Some(true);
        match inputs.objects.secrets.get(&source.name) {
            Some(secret) => {
                let data = secret
                    .data
                    .iter()
                    .flatten()
                    .map(|(key, value)| (key.as_str(), value.0.as_slice()));
                select(
                    out,
                    &data.collect(),
                    source.items.as_deref(),
                    mode,
                    is_optional,
                    VolumeError::NoSecretKey,
                )?;
            }
            None if is_optional => {}
            None => return Err(VolumeError::NoSecret(source.name.clone())),
        }
    }

    for item in source
        .downward_api
        .iter()
        .flat_map(|source| source.items.iter().flatten())
    {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(selector), _) => downward_api::field(inputs.pod, inputs.facts, selector)?,
            (None, Some(selector)) => {
                downward_api::resource(inputs.pod, inputs.facts, None, selector)?
            }
            (None, None) => String::new(),
        };
        put(out, &item.path, text.as_bytes(), item.mode.unwrap_or(mode))?;
    }

    if let Some(source) = &source.service_account_token {
        put_issued(out, inputs, &source.path, None, mode)?;
    }
    if let Some(source) = &source.cluster_trust_bundle {
        put_issued(out, inputs, &source.path, source.user, mode)?;
    }
    if let Some(source) = &source.pod_certificate {
        let paths = [
            &source.credential_bundle_path,
            &source.key_path,
            &source.certificate_chain_path,
        ];
        paths
            .into_iter()
            .flatten()
            .try_for_each(|path| put_issued(out, inputs, path, source.user, mode))?;
    }
    Ok(())
}

/// Adds one of [`Inputs::tokens`]. If its reader is known, nobody else may read it.
fn put_issued(
    out: &mut Projected,
    inputs: &Inputs<'_>,
    path: &str,
    user: Option<i64>,
    mode: i32,
) -> Result<(), VolumeError> {
    let Some(text) = inputs.tokens.get(path) else {
        return Ok(());
    };

    let spec = spec_of(inputs.pod);
    let owner = user
        .and_then(|user| u32::try_from(user).ok())
        .or_else(|| only_user(spec));
    if owner.is_some()
        || spec
            .security_context
            .as_ref()
            .is_some_and(|context| context.fs_group.is_some())
    {
        out.insert(
            path.to_owned(),
            FileContent {
                bytes: text.clone().into_bytes(),
                mode: 0o600,
                owner,
            },
        )
    } else {
        put(out, path, text.as_bytes(), mode)
    }
}

/// The `runAsUser` that all containers share.
fn only_user(spec: &PodSpec) -> Option<u32> {
    let mut users = containers_of(spec).map(|(_, container)| requested_uid(spec, container));
    let first = users.next()??;
    if users.any(|user| user != Some(first)) {
        return None;
    }
    u32::try_from(first).ok()
}

/// Adds the selected `items`, or all keys if there are none. `missing` reports an absent key.
fn select(
    out: &mut Projected,
    data: &BTreeMap<&str, &[u8]>,
    items: Option<&[KeyToPath]>,
    mode: i32,
    is_optional: bool,
    missing: fn(String) -> VolumeError,
) -> Result<(), VolumeError> {
    match items.filter(|items| !items.is_empty()) {
        None => {
            for (key, bytes) in data {
                put(out, key, bytes, mode)?;
            }
        }
        Some(items) => {
            for item in items {
                match data.get(item.key.as_str()) {
                    Some(bytes) => put(out, &item.path, bytes, item.mode.unwrap_or(mode))?,
                    None if is_optional => {}
                    None => return Err(missing(item.key.clone())),
                }
            }
        }
    }
    Ok(())
}

/// Clears set-user-id bits, which would let anyone with write access to a ConfigMap create programs
/// that run as root.
fn put(out: &mut Projected, path: &str, bytes: &[u8], mode: i32) -> Result<(), VolumeError> {
    let bytes = bytes.to_vec();
    out.insert(
        path.to_owned(),
        FileContent {
            bytes,
            mode: u32::try_from(mode).unwrap_or(0o644) & 0o777,
            owner: None,
        },
    )
}

/// Normalises a path. Rejects one that leaves the volume or collides with its `..data` link.
fn clean_path(path: String) -> Result<String, VolumeError> {
    let parts: Vec<&str> = path
        .split('/')
        .filter(|part| !part.is_empty() && *part != ".")
        .collect();
    let is_inside = !path.starts_with('/') && !parts.contains(&"..") && !path.contains('\0');
    match parts.first() {
        Some(first) if is_inside && !first.starts_with("..") => Ok(parts.join("/")),
        _ => Err(VolumeError::Path(path)),
    }
}

/// The location of a volume on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeLocation {
    /// Writable, unless mounted read-only.
    Path(PathBuf),
    /// Read-only, even if a mount asks for more. That includes all volumes made of API objects: a
    /// container could otherwise plant links for the agent's next refresh (CVE-2017-1002102).
    ReadOnly(PathBuf),
    /// Name of a tmpfs in the pod's sandbox.
    Memory(String),
    /// The layers of an image; read-only.
    Image(Vec<PathBuf>),
}

/// This was the type's name in earlier releases.
#[doc(hidden)]
pub use self::VolumeLocation as Place;

/// The volume mounts of a container. `locate` locates a volume by name; `env` expands `subPathExpr`.
pub fn mounts(
    container: &Container,
    locate: impl Fn(&str) -> Option<VolumeLocation>,
    env: &[(String, String)],
) -> Result<Vec<Mount>, VolumeError> {
    let mut budget = Budget::default();
    container
        .volume_mounts
        .iter()
        .flatten()
        .map(|mount| resolve_mount(mount, locate(&mount.name), env, &mut budget))
        .collect()
}

fn resolve_mount(
    mount: &VolumeMount,
    location: Option<VolumeLocation>,
    env: &[(String, String)],
    budget: &mut Budget,
) -> Result<Mount, VolumeError> {
    let location = location.ok_or_else(|| VolumeError::NoVolume(mount.name.clone()))?;
    let expression = mount
        .sub_path_expr
        .as_deref()
        .filter(|path| !path.is_empty())
        .map(|path| expand_sub_path(path, env, budget));
    let sub_path = expression
        .transpose()?
        .or_else(|| mount.sub_path.clone())
        .filter(|path| !path.is_empty());
    // The API cannot have checked what an expression expands to.
    if let Some(path) = &sub_path
        && (path.starts_with('/') || path.split('/').any(|part| part == ".."))
    {
        return Err(VolumeError::Path(path.clone()));
    }

    let read_only = mount.read_only == Some(true)
        || matches!(
            location,
            VolumeLocation::ReadOnly(_) | VolumeLocation::Image(_)
        );
    let source = match (location, sub_path) {
        (VolumeLocation::Path(root) | VolumeLocation::ReadOnly(root), None) => {
            MountSource::Bind(root)
        }
        (VolumeLocation::Path(root) | VolumeLocation::ReadOnly(root), Some(sub_path)) => {
            MountSource::BindBelow {
                root,
                sub_path: sub_path.into(),
            }
        }
        (VolumeLocation::Image(layers), sub_path) => MountSource::Image {
            layers,
            sub_path: sub_path.map(PathBuf::from),
        },
        (VolumeLocation::Memory(name), sub_path) => MountSource::SandboxTmpfs {
            name,
            sub_path: sub_path.map(PathBuf::from),
        },
    };

    let propagation = match mount.mount_propagation.as_deref() {
        Some("HostToContainer") => Propagation::HostToContainer,
        Some("Bidirectional") => Propagation::Bidirectional,
        _ => Propagation::Private,
    };
    Ok(Mount {
        destination: container_path(&mount.mount_path),
        source,
        read_only,
        propagation,
    })
}

/// Every variable needs a value. With an empty one, the container would get the directories of all
/// others.
fn expand_sub_path(
    expression: &str,
    env: &[(String, String)],
    budget: &mut Budget,
) -> Result<String, VolumeError> {
    let missing = RefCell::new(BTreeSet::new());
    let lookup = |name: &str| {
        let value = env
            .iter()
            .rev()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str());
        if value.is_none_or(str::is_empty) {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    };

    let path = expand(expression, lookup, budget)?;
    let missing: Vec<_> = missing.into_inner().into_iter().collect();
    if missing.is_empty() {
        Ok(path)
    } else {
        Err(VolumeError::NoValue(missing.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use k8s_openapi::api::core::v1::{ConfigMap, Secret};
    use serde_json::json;

    use super::*;

    fn check(volume: serde_json::Value, expected: Expect) {
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let map: ConfigMap = serde_json::from_value(
            json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": "AAE="}}),
        )
        .unwrap();
        let secret: Secret =
            serde_json::from_value(json!({"data": {"token": "c2VjcmV0"}})).unwrap();
        let pod: Pod = serde_json::from_value(
            json!({"metadata": {"name": "p", "labels": {"x": "y"}}, "spec": {"containers": []}}),
        )
        .unwrap();
        let inputs = Inputs {
            pod: &pod,
            facts: &Facts::default(),
            objects: &Objects {
                files: Default::default(),
                config_maps: BTreeMap::from([("m".to_owned(), map)]),
                secrets: BTreeMap::from([("s".to_owned(), secret)]),
            },
            tokens: &BTreeMap::from([("token".to_owned(), "jwt".to_owned())]),
        };
        let text = match contents(&volume, &inputs) {
            Ok(None) => "not made of API objects\n".to_owned(),
            Ok(Some(files)) => files
                .iter()
                .map(|(path, file)| {
                    format!(
                        "{path} {:o} {:?}\n",
                        file.mode,
                        String::from_utf8_lossy(&file.bytes)
                    )
                })
                .collect(),
            Err(error) => format!("error: {error}\n"),
        };
        expected.assert_eq(&text);
    }

    #[test]
    fn contents_of_volumes() {
        check(
            json!({"name": "v", "configMap": {"name": "m"}}),
            expect![[r#"
            a 644 "1"
            b 644 "2"
            c 644 "\0\u{1}"
        "#]],
        );
        check(
            json!({"name": "v", "secret": {"secretName": "s", "defaultMode": 256, "items": [{"key": "token", "path": "d/t"}]}}),
            expect![[r#"
            d/t 400 "secret"
        "#]],
        );
        check(
            json!({"name": "v", "projected": {"sources": [
                {"serviceAccountToken": {"path": "token"}}, {"configMap": {"name": "m", "items": [{"key": "a", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]}}),
            expect![[r#"
                ca.crt 644 "1"
                labels 644 "x=\"y\""
                token 644 "jwt"
            "#]],
        );
        check(
            json!({"name": "v", "configMap": {"name": "m", "defaultMode": 0o4755, "items": [{"key": "a", "path": "./d//x"}]}}),
            expect![[r#"
            d/x 755 "1"
        "#]],
        );
        check(
            json!({"name": "v", "emptyDir": {}}),
            expect![[r#"
            not made of API objects
        "#]],
        );
    }

    #[test]
    fn errors_name_missing_objects_unless_optional() {
        check(
            json!({"name": "v", "configMap": {"name": "none"}}),
            expect![[r#"
            error: configmap "none" not found
        "#]],
        );
        check(
            json!({"name": "v", "configMap": {"name": "none", "optional": true}}),
            expect![[""]],
        );
        check(
            json!({"name": "v", "secret": {"secretName": "s", "items": [{"key": "k", "path": "k"}]}}),
            expect![[r#"
            error: references non-existent secret key: k
        "#]],
        );
        check(
            json!({"name": "v", "configMap": {"name": "m", "items": [{"key": "a", "path": "../etc/x"}]}}),
            expect![[r#"
            error: "../etc/x" is not a path inside the volume
        "#]],
        );
    }

    #[test]
    fn paths_must_stay_in_the_volume_and_avoid_reserved_names() {
        for path in [
            "/etc/x",
            "a/../../x",
            "..",
            "..data",
            "..data/x",
            "./..v1/x",
            "",
            ".",
            "a/..",
            "a\0b",
        ] {
            assert_eq!(
                clean_path(path.to_owned()),
                Err(VolumeError::Path(path.to_owned()))
            );
        }
        assert_eq!(clean_path("a/..b/c.d".to_owned()).unwrap(), "a/..b/c.d");
    }

    #[test]
    fn volumes_made_of_api_objects_are_read_only() {
        let container: Container = serde_json::from_value(json!({"name": "c", "volumeMounts": [
            {"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/w", "readOnly": false, "subPath": "x"}]}))
        .unwrap();
        let is_read_only = |location: VolumeLocation| -> Vec<bool> {
            let mounts = mounts(&container, |_| Some(location.clone()), &[]).unwrap();
            mounts.into_iter().map(|mount| mount.read_only).collect()
        };

        assert_eq!(
            is_read_only(VolumeLocation::ReadOnly("/x".into())),
            [true, true]
        );
        assert_eq!(
            is_read_only(VolumeLocation::Path("/x".into())),
            [false, false]
        );
    }

    #[test]
    fn mounts_of_a_container() {
        let container: Container = serde_json::from_value(json!({"name": "c", "volumeMounts": [
            {"name": "v", "mountPath": "/v", "readOnly": true}, {"name": "v", "mountPath": "/w", "subPathExpr": "$(POD)/x"},
            {"name": "m", "mountPath": "/m", "subPath": "y"}]}))
        .unwrap();
        let locate = |name: &str| {
            Some(if name == "m" {
                VolumeLocation::Memory("m".into())
            } else {
                VolumeLocation::Path("/data/v".into())
            })
        };
        let found = mounts(&container, locate, &[("POD".into(), "p".into())]).unwrap();
        let sources: Vec<_> = found
            .into_iter()
            .map(|mount| (mount.source, mount.read_only))
            .collect();

        assert_eq!(
            sources,
            [
                (MountSource::Bind("/data/v".into()), true),
                (
                    MountSource::BindBelow {
                        root: "/data/v".into(),
                        sub_path: "p/x".into()
                    },
                    false
                ),
                (
                    MountSource::SandboxTmpfs {
                        name: "m".into(),
                        sub_path: Some("y".into())
                    },
                    false
                ),
            ]
        );
    }

    #[test]
    fn a_sub_path_cannot_leave_the_volume() {
        let sub_path = |field: &str, path: &str, value: &str| {
            let mount = json!({"name": "v", "mountPath": "/v", field: path});
            let container =
                serde_json::from_value(json!({"name": "c", "volumeMounts": [mount]})).unwrap();
            mounts(
                &container,
                |_| Some(VolumeLocation::Path("/x".into())),
                &[("V".into(), value.into())],
            )
        };
        for path in ["a/../../b", "..", "/etc"] {
            assert_eq!(
                sub_path("subPath", path, ""),
                Err(VolumeError::Path(path.into()))
            );
            assert_eq!(
                sub_path("subPathExpr", "$(V)", path),
                Err(VolumeError::Path(path.into())),
                "after expansion"
            );
        }
    }

    #[test]
    fn every_variable_of_a_sub_path_needs_a_value() {
        let env = [("EMPTY".into(), String::new()), ("SET".into(), "x".into())];
        let expand = |expression| expand_sub_path(expression, &env, &mut Budget::default());
        assert_eq!(
            expand("$(UNSET)/$(SET)/$(EMPTY)$(EMPTY)"),
            Err(VolumeError::NoValue("EMPTY, UNSET".into()))
        );
        assert_eq!(expand("$$(UNSET)/$(SET)").unwrap(), "$(UNSET)/x");
    }

    /// The last item would be another error, if it were reached.
    #[test]
    fn copying_stops_at_the_size_limit() {
        let text = "x".repeat(PROJECTED_BYTES_MAX / 16);
        let map = serde_json::from_value(json!({"data": {"a": text}})).unwrap();
        let copies = (0..17).map(|copy| json!({"key": "a", "path": copy.to_string()}));
        let items: Vec<_> = copies
            .chain([json!({"key": "absent", "path": "last"})])
            .collect();
        let volume = json!({"name": "v", "configMap": {"name": "m", "items": items}});
        let inputs = Inputs {
            pod: &Pod::default(),
            facts: &Facts::default(),
            objects: &Objects {
                config_maps: BTreeMap::from([("m".to_owned(), map)]),
                ..Objects::default()
            },
            tokens: &BTreeMap::new(),
        };

        let result = contents(&serde_json::from_value(volume).unwrap(), &inputs);

        assert_eq!(result.err(), Some(VolumeError::TooLarge));
    }
}
