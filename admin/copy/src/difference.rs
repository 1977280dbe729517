//! Why an object is left out, and how a copy differs from its original, in the words of the report.

use std::fmt::{self, Display, Formatter};

/// Why an object is not copied. The report has the reasons in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Admission,
    NoService,
    NotServed,
    Exists,
    NeverUpdated,
    LocalData,
    InUse,
    Released,
    HelmChart,
    SystemNamespace,
    NoController,
    Reserved,
    Finished,
    Scheduled,
    Deleted,
    K3s,
    BuiltIn,
    Generated,
    Same,
    NotNeeded,
}

impl Reason {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Admission => {
                "admission rules of other namespaces; the target will not enforce them"
            }
            Self::NoService => "their Service does not come along; the target will not call them",
            Self::NotServed => "the target does not serve their kind in any version of the source",
            Self::Exists => "the target has another object of that name, which stays",
            Self::NeverUpdated => "changed in the source, but copies of their kind are not updated",
            Self::LocalData => "their data is on the source's nodes",
            Self::InUse => "they take one writer, and a pod of the source uses them",
            Self::Released => "their claims are gone",
            Self::HelmChart => "only k3s installs them; manage their releases with helm",
            Self::SystemNamespace => "of a system namespace, which only --namespace copies",
            Self::NoController => "the object that controls them is not copied",
            Self::Reserved => {
                "named or labelled like parts of the control plane; apply your own by hand"
            }
            Self::Finished => "finished, and would run again",
            Self::Scheduled => "started by a CronJob, and finish in the source",
            Self::Deleted => "being deleted",
            Self::K3s => "part of k3s or of its add-ons",
            Self::BuiltIn => "part of the source's control plane",
            Self::Generated => "made again by their controllers",
            Self::Same => "the target has the same",
            Self::NotNeeded => "not needed by what is copied",
        }
    }

    /// Whether the report names each object. The objects with a later reason are only counted: the
    /// target has its own, or the user has not asked for them.
    pub(crate) fn is_listed(self) -> bool {
        self <= Self::Deleted
    }
}

/// How a copy differs from its original, or behaves differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddressOutOfRange {
        address: String,
    },
    AddressTaken {
        address: String,
    },
    BuiltInProxy,
    DataMissing {
        volume: String,
        location: Option<String>,
    },
    LoadBalancer {
        address: String,
    },
    NewToken,
    NoConversion,
    NodePort {
        port: i32,
    },
    NotDefault,
    NotScaledDown,
    OwnerLost {
        owner: String,
    },
    RolloutCompleted,
    RolloutKept,
    RolloutReverted {
        pods: i64,
    },
    SharedVolume {
        driver: Option<String>,
    },
    Suspended,
    VolumeInUse {
        volume: String,
    },
    WithoutAddOn,
}

impl Display for Change {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressOutOfRange { address } => {
                write!(
                    out,
                    "loses cluster IP {address}, which is in no ServiceCIDR of the target"
                )
            }
            Self::AddressTaken { address } => {
                write!(out, "loses cluster IP {address}, which is not available")
            }
            Self::BuiltInProxy => out.write_str("is served by the built-in proxy, not by Traefik"),
            Self::DataMissing { volume, location } => {
                write!(
                    out,
                    "stays Pending until you create PersistentVolume {volume} with its data"
                )?;
                location
                    .iter()
                    .try_for_each(|it| write!(out, ", from {it}"))
            }
            Self::LoadBalancer { address } => {
                write!(
                    out,
                    "does not bring the address {address} of its load balancer"
                )
            }
            Self::NewToken => {
                out.write_str("gets a new token; the old one works only in the source")
            }
            Self::NoConversion => {
                out.write_str("serves only its stored version, without its conversion webhook")
            }
            Self::NodePort { port } => {
                write!(out, "loses node port {port}, which is not available")
            }
            Self::NotDefault => {
                out.write_str("is no longer the default, because the target has one")
            }
            Self::NotScaledDown => {
                out.write_str("keeps its replicas, although the source has scaled it to 0")
            }
            Self::OwnerLost { owner } => {
                write!(out, "loses its owner {owner}, which is not copied")
            }
            Self::RolloutCompleted => out.write_str(
                "has an unfinished rollout, and starts all pods from its newest template",
            ),
            Self::RolloutKept => {
                out.write_str("has an unfinished rollout, which goes on from its old template")
            }
            Self::RolloutReverted { pods } => write!(
                out,
                "starts all pods from its OLD template, although {pods} have the new one; delete those again"
            ),
            Self::SharedVolume { driver } => {
                out.write_str("shares its data with the source, so its reclaim policy is Retain")?;
                driver
                    .iter()
                    .try_for_each(|it| write!(out, "; it needs the CSI driver {it}"))
            }
            Self::Suspended => {
                out.write_str("arrives suspended; resume it once it has stopped in the source")
            }
            Self::VolumeInUse { volume } => write!(
                out,
                "stays Pending while the source uses {volume}; stop its pods there, and import again"
            ),
            Self::WithoutAddOn => {
                out.write_str("comes without the add-on of k3s that installed it")
            }
        }
    }
}
