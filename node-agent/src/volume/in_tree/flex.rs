//! Calls FlexVolume drivers: programs on the node that take a command and print JSON.
//!
//! The node also attaches and detaches, so servers need no driver.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::process::Command;

use super::file_system::{self, is_mounted};
use super::{InTreeError, Request};
use crate::io::directory::component;
use crate::io::{blocking_at, spawn_blocking};
use crate::limits::CSI_CALL_TIMEOUT;
use crate::spec::spec_of;
use crate::volume::program;

const DRIVERS: &str = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec";
/// In the kubelet's directory, for machines whose `/usr` is read-only.
const LOCAL_DRIVERS: &str = "volumeplugins";

/// A driver, as used for one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Driver {
    directory: String,
    program: PathBuf,
    capabilities: Capabilities,
    volume: String,
    node: String,
}

/// Each is true unless the driver says otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Capabilities {
    attach: Option<bool>,
    fs_group: Option<bool>,
}

/// Drivers that are written in Go often capitalise these.
#[derive(Deserialize)]
struct Reply {
    #[serde(alias = "Status")]
    status: String,
    #[serde(alias = "Message")]
    message: Option<String>,
    #[serde(alias = "Device")]
    device: Option<String>,
    #[serde(alias = "Capabilities")]
    capabilities: Option<Capabilities>,
}

impl Driver {
    /// The driver `vendor/name` is the program `vendor~name/name`.
    pub(super) async fn init(
        name: &str,
        volume: &str,
        kubelet_dir: &Path,
        node: &str,
    ) -> Result<Self, InTreeError> {
        let directory = name.replace('/', "~");
        let file = name.rsplit('/').next().unwrap_or_default();
        let relative = Path::new(component(directory.as_ref())?).join(component(file.as_ref())?);

        let usual = Path::new(DRIVERS).join(&relative);
        let places = [
            kubelet_dir.join(LOCAL_DRIVERS).join(&relative),
            usual.clone(),
        ];
        let program =
            spawn_blocking(move || places.into_iter().find(|path| path.is_file())).await?;

        let mut driver = Self {
            directory,
            program: program.ok_or(InTreeError::NoDriver(usual))?,
            capabilities: Capabilities::default(),
            volume: volume.to_owned(),
            node: node.to_owned(),
        };
        let reply = driver.call("init", &[]).await?;
        driver.capabilities = reply
            .and_then(|reply| reply.capabilities)
            .unwrap_or_default();
        Ok(driver)
    }

    pub(super) fn directory(&self) -> &str {
        &self.directory
    }

    pub(super) fn follows_fs_group(&self) -> bool {
        self.capabilities.fs_group != Some(false)
    }

    fn attaches(&self) -> bool {
        self.capabilities.attach != Some(false)
    }

    pub(super) async fn publish(&self, request: &Request<'_>) -> Result<(), InTreeError> {
        if self.attaches() && !is_mounted(request.staging).await? {
            self.stage(request).await?;
        }

        file_system::make_mount_point(request.target).await?;
        let options = json!(mount_options(request)).to_string();
        match self
            .call("mount", &[&request.target.to_string_lossy(), &options])
            .await
        {
            Ok(Some(_)) => Ok(()),
            Ok(None) => file_system::bind(request).await,
            Err(error) => {
                // Otherwise the driver would be asked to unmount what it has never mounted.
                let _ = file_system::remove_dir(request.target).await;
                Err(error)
            }
        }
    }

    async fn stage(&self, request: &Request<'_>) -> Result<(), InTreeError> {
        let options = json!(volume_options(request)).to_string();
        let attached = self.call("attach", &[&options, &self.node]).await?;
        let device = attached.and_then(|reply| reply.device).unwrap_or_default();
        file_system::make_mount_point(request.staging).await?;

        let arrived = self.call("waitforattach", &[&device, &options]).await?;
        let device = arrived.and_then(|reply| reply.device).unwrap_or(device);

        let staging = request.staging.to_string_lossy();
        match self
            .call("mountdevice", &[&staging, &device, &options])
            .await?
        {
            None if !device.is_empty() => file_system::stage(Path::new(&device), request).await,
            _ => Ok(()),
        }
    }

    pub(super) async fn unpublish(&self, target: &Path) -> Result<(), InTreeError> {
        let exists = |target: &Path| target.symlink_metadata().is_ok();
        if is_mounted(target).await? || blocking_at(target, exists).await? {
            self.call("unmount", &[&target.to_string_lossy()]).await?;
        }
        file_system::unmount(target).await
    }

    pub(super) async fn unstage(
        &self,
        staging: &Path,
        was_staged: bool,
    ) -> Result<(), InTreeError> {
        if is_mounted(staging).await? {
            self.call("unmountdevice", &[&staging.to_string_lossy()])
                .await?;
        }
        file_system::unmount(staging).await?;

        // An attach that has failed may still have had an effect, but must not hold up the pod.
        if self.attaches()
            && let Err(error) = self.call("detach", &[&self.volume, &self.node]).await
            && was_staged
        {
            return Err(error);
        }
        Ok(())
    }

    /// `None` if the driver leaves the command to the node.
    async fn call(
        &self,
        name: &'static str,
        arguments: &[&str],
    ) -> Result<Option<Reply>, InTreeError> {
        let mut command = Command::new(&self.program);
        let output = program::output(command.arg(name).args(arguments), CSI_CALL_TIMEOUT).await?;

        // Drivers reply on either stream.
        let streams = [output.stdout, output.stderr];
        let reply = streams
            .iter()
            .find_map(|text| serde_json::from_slice::<Reply>(text).ok());
        let message = match reply {
            Some(reply) if reply.status == "Not supported" => return Ok(None),
            Some(reply) if reply.status == "Success" && output.status.success() => {
                return Ok(Some(reply));
            }
            Some(reply) => reply
                .message
                .unwrap_or_else(|| format!("{}, {}", reply.status, output.status)),
            // Not the output: a script's trace would show the secrets in an Event.
            None => format!(
                "its output is no JSON object with a status ({})",
                output.status
            ),
        };
        Err(InTreeError::Driver(name, message))
    }
}

fn volume_options(request: &Request<'_>) -> BTreeMap<String, String> {
    let volume = request.volume;
    let access = if volume.is_read_only { "ro" } else { "rw" };

    let mut options = volume.driver_options.clone();
    options.extend([
        option("fsType", volume.fs_type.clone().unwrap_or_default()),
        option("readwrite", access.to_owned()),
        option("pvOrVolumeName", volume.name.clone()),
    ]);
    options
}

fn mount_options(request: &Request<'_>) -> BTreeMap<String, String> {
    let pod = request.pod;
    let account = spec_of(pod).service_account_name.clone();

    let mut options = volume_options(request);
    options.extend([
        option("pod.name", pod.name_any()),
        option("pod.namespace", pod.namespace().unwrap_or_default()),
        option("pod.uid", pod.uid().unwrap_or_default()),
        option("serviceAccount.name", account.unwrap_or_default()),
    ]);
    options.extend(
        request
            .group
            .map(|group| option("mounterArgs.FsGroup", group.to_string())),
    );
    options.extend(
        request
            .secrets
            .iter()
            .map(|(key, value)| option(&format!("secret/{key}"), STANDARD.encode(&value.0))),
    );
    options
}

fn option(name: &str, value: String) -> (String, String) {
    (format!("kubernetes.io/{name}"), value)
}
