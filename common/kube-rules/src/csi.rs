//! Names of CSI volumes, on which the control plane, node agents and the sidecars of drivers agree.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// The name of the VolumeAttachment.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", hash(&[handle, driver, node]))
}

/// The volume's entry in a Node's `status.volumesInUse`.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// The SHA-256 of the concatenated parts, in hexadecimal.
pub fn hash(parts: &[&str]) -> String {
    HEXLOWER.encode(&Sha256::digest(parts.concat()))
}
