//! Connects pods with CNI plugins instead of the built-in network (specification 0.4 to 1.1).
//!
//! The configuration is read for each pod, because a DaemonSet usually installs it after the agent
//! has started. A copy is recorded for the pod, so the same plugins disconnect it.

#![allow(clippy::disallowed_methods)]

mod named_namespace;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use kontiki_data_dir::durable;
use kontiki_rules::network::Networks;
use kontiki_rules::quantity::Quantity;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::POD_INTERFACE;
use crate::go_json::field;
use crate::io::blocking_at;
use crate::runtime::limits::CNI_TIMEOUT;
use crate::runtime::plan::{BANDWIDTH_ANNOTATIONS, SandboxPlan};

/// From `1k` to `1P`, as in containerd.
const BITS_PER_S: RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

#[derive(Debug, Clone)]
pub struct Cni {
    pub config_dir: PathBuf,
    pub bin_dir: PathBuf,
}

/// What the plugins of one pod are called with.
#[derive(Serialize, Deserialize)]
struct Attachment {
    bin_dir: PathBuf,
    pod_uid: String,
    arguments: String,
    plugins: Vec<Value>,
    result: Option<Value>,
    /// The name of the pod's network namespace. Records of release 0.4.0 have none.
    #[serde(default)]
    namespace: Option<PathBuf>,
}

/// What the node knows about a pod beyond its plan.
pub(in crate::runtime) struct Placement {
    pub shim_pid: u32,
    /// The node's ranges of pod addresses.
    pub ranges: Networks,
    /// The pod's cgroup, from the root of the hierarchy.
    pub cgroup: PathBuf,
}

impl Cni {
    /// Connects the shim's network namespace, and returns the pod's addresses. Writes the file
    /// `record` first.
    pub(in crate::runtime) async fn add(
        &self,
        record: &Path,
        plan: &SandboxPlan,
        placement: &Placement,
    ) -> io::Result<Vec<IpAddr>> {
        let SandboxPlan {
            pod_uid,
            namespace,
            name,
            ..
        } = plan;
        let names =
            format!("K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={pod_uid}");
        let configuration = blocking_at(&self.config_dir, read_configuration).await??;
        let mut attachment = Attachment {
            bin_dir: self.bin_dir.clone(),
            pod_uid: pod_uid.clone(),
            arguments: format!("IgnoreUnknown=1;{names};K8S_POD_INFRA_CONTAINER_ID={pod_uid}"),
            plugins: plugins(&configuration, &capabilities(plan, placement)?),
            result: None,
            namespace: Some(named_namespace::path(pod_uid)),
        };

        attachment.save(record).await?;
        let namespace = attachment.name_namespace(placement.shim_pid).await;
        for plugin in attachment.plugins.clone() {
            let output = attachment.call("ADD", &plugin, &namespace).await?;
            attachment.result = Some(serde_json::from_slice(&output)?);
        }
        attachment.save(record).await?;

        let addresses = attachment
            .result
            .as_ref()
            .map(pod_addresses)
            .unwrap_or_default();
        if addresses.is_empty() {
            Err(io::Error::other("the plugins assigned no address"))
        } else {
            Ok(addresses)
        }
    }

    /// Undoes [`Cni::add`], if it was called. Without `shim_pid`, the pod's shim is gone.
    pub(in crate::runtime) async fn delete(record: &Path, shim_pid: Option<u32>) -> io::Result<()> {
        let saved = match blocking_at(record, |record| std::fs::read(record)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            saved => saved?,
        };
        let attachment: Attachment = serde_json::from_slice(&saved)?;

        // An empty path tells the plugins that the namespace is gone.
        let namespace = match &attachment.namespace {
            Some(named) if named_namespace::exists(named).await? => named.clone(),
            _ => shim_pid.map(namespace_of).unwrap_or_default(),
        };

        // Every plugin is called, even after a failure. The record then stays for a retry.
        let mut outcome = Ok(());
        for plugin in attachment.plugins.iter().rev() {
            outcome = outcome.and(attachment.call("DEL", plugin, &namespace).await.map(drop));
        }

        // Even after a failure: the name would keep the pod's link and address in use.
        if let Some(named) = &attachment.namespace {
            outcome = outcome.and(named_namespace::remove(named).await);
        }
        outcome?;
        blocking_at(record, |record| std::fs::remove_file(record)).await?
    }

    /// Fails while no pod can be connected for lack of a configuration. Blocks.
    pub(crate) fn check(&self) -> io::Result<()> {
        read_configuration(&self.config_dir).map(drop)
    }
}

/// Returns one address of each family, IPv4 first. A result may also list those of further
/// interfaces, which count only if the pod's own has none.
fn pod_addresses(result: &Value) -> Vec<IpAddr> {
    let is_own = |ip: &&Value| {
        let index = field(ip, "interface").as_u64();
        let interface = index.map(|index| &field(result, "interfaces")[index as usize]);
        interface.is_none_or(|interface| field(interface, "name") == POD_INTERFACE)
    };
    let all = field(result, "ips").as_array().into_iter().flatten();
    let (own, others): (Vec<&Value>, Vec<&Value>) = all.partition(is_own);

    let ips = if own.is_empty() { others } else { own };
    let mut addresses: Vec<IpAddr> = ips
        .into_iter()
        .filter_map(|ip| {
            field(ip, "address")
                .as_str()?
                .split('/')
                .next()?
                .parse()
                .ok()
        })
        .collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses.dedup_by_key(|address| address.is_ipv6());
    addresses
}

/// Reads the first file by name, as other runtimes do.
fn read_configuration(dir: &Path) -> io::Result<Value> {
    let is_configuration = |file: &PathBuf| {
        let extension = file.extension().and_then(|extension| extension.to_str());
        matches!(extension, Some("conflist" | "conf" | "json"))
    };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path());
    let Some(file) = files.filter(is_configuration).min() else {
        let message = format!("{} has no configuration", dir.display());
        return Err(io::Error::other(message));
    };

    serde_json::from_slice(&std::fs::read(&file)?)
        .map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
}

fn namespace_of(pid: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/ns/net"))
}

/// What a plugin gets as `runtimeConfig`, if it declares a capability of that name.
fn capabilities(
    plan: &SandboxPlan,
    placement: &Placement,
) -> io::Result<Vec<(&'static str, Value)>> {
    let ranges = placement.ranges.iter();
    let ranges = ranges.map(|range| json!([{"subnet": range.to_string()}]));
    let mut offered = vec![
        ("ipRanges", ranges.collect()),
        ("portMappings", json!(plan.port_mappings())),
        ("cgroupPath", json!(Path::new("/").join(&placement.cgroup))),
        (
            "io.kubernetes.cri.pod-annotations",
            json!(plan.pod_annotations()),
        ),
    ];

    offered.extend(plan.dns().map(|dns| ("dns", json!(dns))));
    offered.extend(bandwidth(&plan.annotations)?.map(|limits| ("bandwidth", limits)));
    Ok(offered)
}

/// `None` if the pod asks for no limit.
fn bandwidth(annotations: &BTreeMap<String, String>) -> io::Result<Option<Value>> {
    let mut limits = serde_json::Map::new();
    for (direction, annotation) in BANDWIDTH_ANNOTATIONS {
        let Some(text) = annotations.get(annotation) else {
            continue;
        };
        let rate = Quantity::parse(text).ok().map(Quantity::units);
        let rate = rate.filter(|rate| BITS_PER_S.contains(rate)).ok_or_else(|| {
            io::Error::other(format!(
                "the annotation {annotation} must be a quantity from 1k to 1P, in bits per second"
            ))
        })?;

        limits.insert(format!("{direction}Rate"), rate.into());
        // Plugins need a burst, and pods cannot give one. This is containerd's.
        limits.insert(format!("{direction}Burst"), u32::MAX.into());
    }
    Ok((!limits.is_empty()).then(|| limits.into()))
}

/// The input of each plugin of a list, or of a single one.
fn plugins(configuration: &Value, offered: &[(&str, Value)]) -> Vec<Value> {
    let mut plugins = configuration["plugins"]
        .as_array()
        .cloned()
        .unwrap_or_else(|| vec![configuration.clone()]);
    plugins.retain(Value::is_object);
    for plugin in &mut plugins {
        for key in ["name", "cniVersion"] {
            plugin[key] = configuration[key].clone();
        }

        let wanted = offered
            .iter()
            .filter(|(name, _)| field(plugin, "capabilities")[name] == true);
        let wanted: serde_json::Map<_, _> = wanted
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        if !wanted.is_empty() {
            plugin["runtimeConfig"] = wanted.into();
        }
    }
    plugins
}

impl Attachment {
    /// Returns the path of the namespace for `CNI_NETNS`.
    async fn name_namespace(&mut self, shim_pid: u32) -> PathBuf {
        let unnamed = namespace_of(shim_pid);
        let Some(named) = self.namespace.clone() else {
            return unnamed;
        };

        match named_namespace::create(&unnamed, &named).await {
            Ok(()) => named,
            // An agent without root cannot write there, and most plugins need no name.
            Err(error) => {
                tracing::warn!(%error, path = %named.display(), "cannot name a pod's network namespace");
                let _ = named_namespace::remove(&named).await;
                self.namespace = None;
                unnamed
            }
        }
    }

    /// Durably, because what the plugins allocate outlasts a power loss too.
    async fn save(&self, record: &Path) -> io::Result<()> {
        let record = record.to_owned();
        let bytes = serde_json::to_vec(self)?;
        let write = move || {
            record.parent().map_or(Ok(()), durable::create_dir)?;
            durable::write(&record, &bytes)
        };

        crate::io::spawn_blocking(write).await?
    }

    async fn call(&self, operation: &str, plugin: &Value, namespace: &Path) -> io::Result<Vec<u8>> {
        let program = self
            .bin_dir
            .join(field(plugin, "type").as_str().unwrap_or_default());
        let failed =
            |why: &dyn std::fmt::Display| io::Error::other(format!("{}: {why}", program.display()));

        let mut input = plugin.clone();
        if let Some(result) = &self.result {
            input["prevResult"] = result.clone();
        }

        let mut command = Command::new(&program);
        command
            .env("CNI_COMMAND", operation)
            .env("CNI_NETNS", namespace)
            .env("CNI_IFNAME", POD_INTERFACE)
            .env("CNI_CONTAINERID", &self.pod_uid)
            .env("CNI_ARGS", &self.arguments)
            .env("CNI_PATH", &self.bin_dir);

        let running = async {
            let mut child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()?;
            // This also closes stdin, which a plugin reads to its end.
            child
                .stdin
                .take()
                .expect("invariant: stdin is piped")
                .write_all(input.to_string().as_bytes())
                .await?;
            child.wait_with_output().await
        };
        let output = tokio::time::timeout(CNI_TIMEOUT, running)
            .await
            .map_err(|_| failed(&"timed out"))?;
        let output = output.map_err(|error| failed(&error))?;

        if output.status.success() {
            return Ok(output.stdout);
        }
        // CNI plugins report errors as JSON on stdout.
        let error: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let parts = ["msg", "details"].map(|name| field(&error, name).as_str());
        let parts: Vec<_> = parts
            .into_iter()
            .flatten()
            .filter(|it| !it.is_empty())
            .collect();
        if parts.is_empty() {
            return Err(failed(&output.status));
        }
        Err(failed(&parts.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(direction: &str, text: &str) -> io::Result<Option<Value>> {
        let annotation = format!("kubernetes.io/{direction}-bandwidth");
        bandwidth(&[(annotation, text.to_owned())].into())
    }

    #[test]
    fn a_pod_has_the_addresses_of_its_own_interface() {
        let result = json!({
            "interfaces": [{"name": "net1"}, {"name": "eth0"}],
            "IPs": [
                {"address": "192.0.2.1/24", "interface": 0},
                {"address": "fd00::2/64"},
                {"Address": "10.0.0.2/24", "interface": 1},
            ],
        });

        assert_eq!(
            format!("{:?}", pod_addresses(&result)),
            "[10.0.0.2, fd00::2]"
        );
    }

    #[test]
    fn a_bandwidth_is_a_quantity_within_bounds() {
        assert_eq!(limits("other", "1M").unwrap(), None);
        assert_eq!(
            limits("ingress", "1.5M").unwrap(),
            Some(json!({"ingressRate": 1_500_000, "ingressBurst": u32::MAX}))
        );
        assert_eq!(
            limits("egress", "1Ki").unwrap().unwrap()["egressRate"],
            1024
        );

        for text in ["", "10Mbit", "999", "-1M", "2P"] {
            let error = limits("egress", text).unwrap_err().to_string();
            assert!(error.contains("egress-bandwidth"), "{text}: {error}");
        }
    }
}
