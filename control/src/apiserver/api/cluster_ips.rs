//! Reads from the watch caches what [`service_ranges`] decides on.
//!
//! These caches may lag. That never gives an address to two Services: the fence and the Services
//! themselves rule that out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::try_join_all;
use kontiki_auth::authentication::user::APISERVER;
use kontiki_kinds::admission::{Attributes, View as _};
use kontiki_kinds::catalog::service_ranges::{self, ClusterIps};
use kontiki_kinds::catalog::{Claims, Kind, kind};
use kontiki_rules::network::Network;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, networking_v1};
use serde_json::Value;

use super::{Api, core_kind};
use crate::apiserver::watch_cache::index::Index;
use crate::apiserver::watch_cache::{Entry, WatchCache};
use crate::known::CoreResource;

pub(crate) const GROUP: &str = "networking.k8s.io";
/// The label of the IPAddresses that show cluster IPs, and its value.
pub(crate) const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub(crate) const ALLOCATOR: &str = "ipallocator.k8s.io";

/// An index of IPAddresses.
#[derive(Clone, Default)]
pub(crate) struct IpAddresses {
    /// The allocator's, each with the `namespace/name` of its parent and with its revision.
    pub listed: BTreeMap<IpAddr, (Arc<str>, i64)>,
    /// All others.
    pub reserved: Arc<BTreeSet<IpAddr>>,
}

impl Index for IpAddresses {
    fn change(&mut self, _: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        let Some(address) = new.or(old).and_then(|entry| entry.name.parse().ok()) else {
            return;
        };
        self.listed.remove(&address);
        if self.reserved.contains(&address) {
            Arc::make_mut(&mut self.reserved).remove(&address);
        }

        let Some(entry) = new else { return };
        if entry.label(MANAGED_BY) == Some(ALLOCATOR) {
            let object = entry.object();
            let parent = networking_v1::IPAddress::of(&object).spec().parent_ref();
            let holder = format!("{}/{}", parent.namespace(), parent.name());
            self.listed.insert(address, (holder.into(), entry.revision));
        } else {
            Arc::make_mut(&mut self.reserved).insert(address);
        }
    }
}

/// The built-in Services are exempt: a server does not start without them.
pub(super) fn follows_cidrs(write: &Attributes<'_>) -> bool {
    // Not `is`, because a write of the status allocates too.
    let is_service = CoreResource::of(write.kind) == Some(CoreResource::Services);
    let is_built_in =
        write.user.name == APISERVER && matches!(write.name, "kubernetes" | "kube-dns");
    is_service && (write.old.is_some() || !is_built_in)
}

impl Api {
    /// Waits until the caches that the methods below read are filled.
    pub(crate) async fn wait_for_ranges(&self) -> Result<(), ApiError> {
        for cache in self.range_caches() {
            cache.wait_ready().await?;
        }
        Ok(())
    }

    /// Waits until they have reached `revision`.
    pub(super) async fn refresh_ranges(&self, revision: i64) -> Result<(), ApiError> {
        let caches = self.range_caches();
        try_join_all(caches.iter().map(|cache| cache.wait_for(revision)))
            .await
            .map(drop)
    }

    /// `None` unless the write [follows ServiceCIDRs](follows_cidrs).
    pub(super) fn cluster_ips(&self, write: &Attributes<'_>) -> Option<ClusterIps> {
        follows_cidrs(write).then(|| ClusterIps {
            open: self.open_ranges(),
            reserved: self
                .cache(kind(GROUP, "ipaddresses"))
                .indexed(|index: &IpAddresses| index.reserved.clone()),
            held: write
                .old
                .map(|old| write.kind.strategy.claims(old))
                .unwrap_or_default(),
        })
    }

    pub(crate) fn service_cidrs(&self) -> Vec<Arc<Value>> {
        self.admission().list_shared(GROUP, "servicecidrs", None)
    }

    pub(crate) fn open_ranges(&self) -> Vec<Network> {
        service_ranges::open(&self.service_cidrs(), self.ranges(), |network| {
            self.machine_in(network)
        })
    }

    pub(crate) fn range_conflict(&self, cidr: &Value) -> Option<String> {
        service_ranges::conflict(cidr, self.ranges(), |network| self.machine_in(network))
    }

    fn machine_in(&self, network: Network) -> Option<IpAddr> {
        let nodes = self.cache(core_kind("nodes"));
        let node = nodes.indexed(|claims: &Claims| claims.node_address_in(network));

        node.or_else(|| {
            let servers =
                self.admission()
                    .get_shared("", "endpoints", Some("default"), "kubernetes")?;
            let subsets = core_v1::Endpoints::of(&servers).subsets().iter();
            subsets
                .flat_map(|subset| subset.addresses().iter())
                .filter_map(|address| address.ip().parse().ok())
                .find(|address| network.contains(*address))
        })
    }

    fn range_caches(&self) -> [Arc<WatchCache>; 4] {
        [
            (GROUP, "servicecidrs"),
            (GROUP, "ipaddresses"),
            ("", "nodes"),
            ("", "endpoints"),
        ]
        .map(|(group, resource)| self.cache(kind(group, resource)))
    }
}
