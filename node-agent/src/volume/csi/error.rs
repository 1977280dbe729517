//! Why a call of [`super::Csi`] has failed. The texts end up in Events and in replies to registrars.

use std::io;
use std::path::PathBuf;

use crate::client::pod_api::{ApiFailure, failure};
use crate::device::DeviceError;
use crate::io::grpc::CallError;
use crate::supervision::Panic;
use crate::volume::in_tree::InTreeError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CsiError {
    #[error(transparent)]
    Api(#[from] ApiFailure),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    InTree(#[from] InTreeError),
    #[error(transparent)]
    Panic(#[from] Panic),
    #[error(transparent)]
    DevicePlugin(#[from] DeviceError),
    #[error("{0} {1:?} is not supported")]
    UnsupportedPlugin(String, Vec<String>),
    #[error("timed out")]
    RegistrationTimeout,
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NoDriver(String),
    #[error("volume mode {0:?} not supported by driver {1}")]
    UnsupportedMode(&'static str, String),
    #[error("secret {0}/{1} not found")]
    NoSecret(String, String),
    #[error("failed to fetch token: {0}")]
    Token(ApiFailure),
    #[error("an inline volume of the pod has the name of one of its PersistentVolumes")]
    NameTaken,
    #[error("cannot record the volume: {0}")]
    Record(io::Error),
    #[error("VolumeAttachment {name}: {message}")]
    Attach { name: String, message: String },
    #[error("timed out waiting for VolumeAttachment {0}")]
    AttachTimeout(String),
    #[error("{0} is still mounted after {1}")]
    StillMounted(PathBuf, String),
    #[error("the volume is not mounted")]
    NotMounted,
    /// Such as by the expansion for another pod.
    #[error("the claim has changed")]
    ClaimChanged,
}

impl From<kube::Error> for CsiError {
    fn from(error: kube::Error) -> Self {
        Self::Api(failure(error))
    }
}
