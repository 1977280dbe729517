//! Why a volume is not ready. The texts end up in `FailedMount` Events and in containers' statuses.

use std::io;
use std::path::PathBuf;

use crate::client::pod_api::ApiFailure;
use crate::volume::claim::ClaimError;
use crate::volume::csi::CsiError;
use crate::volume::disk::HostPathError;
use crate::volume::local::LocalError;
use crate::volume::nfs::NfsError;
use crate::volume::plan::VolumeError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetUpError {
    #[error(transparent)]
    Medium(#[from] crate::spec::huge_pages::MediumError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Plan(#[from] VolumeError),
    #[error(transparent)]
    HostPath(#[from] HostPathError),
    #[error(transparent)]
    Csi(#[from] CsiError),
    #[error(transparent)]
    Nfs(#[from] NfsError),
    #[error("error processing PVC {0}/{1}: {2}")]
    Claim(String, String, ClaimError),
    #[error(
        "the volume's directory {0} does not exist. `kontiki volume list` shows other copies. \
         Restore it, or create it to start without data"
    )]
    NoDirectory(PathBuf),
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("cannot limit the volume's size: {0}")]
    Quota(io::Error),
    #[error("cannot find the device of volume {0:?}: {1}")]
    NoDevice(String, io::Error),
    #[error("failed to fetch token: {0}")]
    Token(ApiFailure),
    #[error("cannot list ClusterTrustBundles: {0}")]
    TrustBundles(ApiFailure),
    #[error("keyType {0:?} is not supported: use ECDSAP256, ECDSAP384 or ED25519")]
    KeyType(String),
    #[error("cannot generate a key: {0}")]
    Key(#[from] rcgen::Error),
    #[error("cannot create a PodCertificateRequest: {0}")]
    RequestCertificate(ApiFailure),
    #[error("PodCertificateRequest {0}: {1}")]
    AwaitCertificate(String, ApiFailure),
    #[error("the signer {0} has not answered PodCertificateRequest {1}")]
    Unanswered(String, String),
    /// An image, object or certificate is unavailable, and its source reports only a text.
    #[error("{0}")]
    Unavailable(String),
}
