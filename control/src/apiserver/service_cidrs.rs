//! The leader's loops for ServiceCIDRs, with their condition and finalizer, and for IPAddresses.
//!
//! Upstream allocates an address by creating its IPAddress, and needs a repair loop for the leaks.
//! Here the Services are the truth, and IPAddresses only follow them. So they also list what older
//! servers have allocated.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use kontiki_kinds::catalog::custom::conditions;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::service_ranges::{DEFAULT, add_second_family, networks, offers};
use kontiki_kinds::catalog::{Claims, Context, Target, kind};
use kontiki_kinds::verbs::DeleteOptions;
use kontiki_rules::network::Family;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::metadata;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::api::cluster_ips::{ALLOCATOR, GROUP, IpAddresses, MANAGED_BY};
use super::api::{Api, ObjectKey, core_kind};
use super::background::{reconcile_while_leading, written_by};
use super::bootstrap::create_service_cidr;
use crate::limits;

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const CONTROLLER: &str = "service-cidr-controller";

/// Runs until `shutdown`.
pub(crate) async fn run(api: Api, leadership: watch::Receiver<bool>, shutdown: CancellationToken) {
    let services = core_kind("services");
    let for_cidrs = [kind(GROUP, "servicecidrs"), services, core_kind("nodes")];
    let for_addresses = [kind(GROUP, "ipaddresses"), services];

    let work = futures::future::join(
        reconcile_while_leading(&api, &for_cidrs, leadership.clone(), |api| {
            reconcile_cidrs(api).boxed()
        }),
        reconcile_while_leading(&api, &for_addresses, leadership, |api| {
            reconcile_addresses(api).boxed()
        }),
    );
    shutdown.run_until_cancelled(work).await;
}

/// A write that fails does not hold up the others.
async fn reconcile_cidrs(api: &Api) -> Result<(), ApiError> {
    api.wait_for_ranges().await?;
    let cidrs = api.service_cidrs();

    let is_leaving =
        |cidr: &Value| metadata(cidr).finalizers().contains(FINALIZER) && is_released(api, cidr);
    if cidrs.iter().any(|cidr| is_leaving(cidr)) {
        tokio::time::sleep(limits::SERVICE_CIDR_GRACE).await;
        api.cache(core_kind("services")).wait_for_latest().await?;
    }

    let mut results = Vec::new();
    if cidrs.iter().all(|cidr| metadata(cidr).name() != DEFAULT) {
        results.push(create_service_cidr(api).await);
    }
    for cidr in &cidrs {
        results.push(reconcile_cidr(api, cidr).await);
    }
    results.into_iter().collect()
}

/// Writes at most once, and only over the cached version. The change starts the next pass.
async fn reconcile_cidr(api: &Api, cidr: &Value) -> Result<(), ApiError> {
    let key = ObjectKey::new(kind(GROUP, "servicecidrs"), None, metadata(cidr).name());

    let revised = revised(api, cidr);
    if revised != *cidr {
        let edit = |_: &Value, _: &Context| Ok(revised.clone());
        api.modify(key, Target::Main, &written_by(CONTROLLER, ""), edit)
            .await?;
    } else if with_status(api, cidr, "") != *cidr {
        let edit = |_: &Value, ctx: &Context| Ok(with_status(api, cidr, &ctx.now));
        api.modify(key, Target::Status, &written_by(CONTROLLER, "status"), edit)
            .await?;
    }
    Ok(())
}

fn revised(api: &Api, cidr: &Value) -> Value {
    let meta = metadata(cidr);
    let mut new = cidr.clone();

    let mut finalizers = meta.finalizers().to_vec();
    if is_released(api, cidr) {
        finalizers.retain(|finalizer| *finalizer != FINALIZER);
    } else if meta.deletion_timestamp().is_none() && !finalizers.contains(&FINALIZER) {
        finalizers.push(FINALIZER);
    }
    set_meta(
        &mut new,
        "finalizers",
        (!finalizers.is_empty()).then(|| finalizers.into()),
    );

    add_second_family(&mut new, api.ranges().services);
    new
}

/// Whether it is deleted, and other ranges cover all cluster IPs in it.
fn is_released(api: &Api, cidr: &Value) -> bool {
    if metadata(cidr).deletion_timestamp().is_none() {
        return false;
    }

    let own: Vec<_> = networks(cidr).collect();
    let open = api.open_ranges();
    !cluster_ips(api).into_keys().any(|address| {
        own.iter().any(|network| offers(*network, address))
            && !open.iter().any(|network| offers(*network, address))
    })
}

fn with_status(api: &Api, cidr: &Value, now: &str) -> Value {
    let conflict = api.range_conflict(cidr);
    let lacks_ipv6 = api.ranges().services.ipv6.is_none()
        && networks(cidr).any(|network| network.family() == Family::V6);

    let (status, reason, message) = if metadata(cidr).deletion_timestamp().is_some() {
        (
            "False",
            "Terminating",
            "It stays while a Service has an address that no other ServiceCIDR covers",
        )
    } else if let Some(conflict) = &conflict {
        ("False", "Conflict", conflict.as_str())
    } else if lacks_ipv6 {
        (
            "True",
            "",
            "Its IPv6 range is not used, because --service-network has none",
        )
    } else if metadata(cidr).name() == DEFAULT {
        ("True", "", "Kubernetes default Service CIDR is ready")
    } else {
        ("True", "", "Kubernetes Service CIDR is ready")
    };

    let mut cidr = cidr.clone();
    conditions::set(&mut cidr, "Ready", status, reason, message, now);
    cidr
}

/// Each with the `namespace/name` of its Service.
fn cluster_ips(api: &Api) -> BTreeMap<IpAddr, Arc<str>> {
    api.cache(core_kind("services")).indexed(|claims: &Claims| {
        claims
            .cluster_ips()
            .map(|(address, holder)| (address, holder.clone()))
            .collect()
    })
}

/// A parent cannot change, so an address with a new holder is deleted now and created next time.
async fn reconcile_addresses(api: &Api) -> Result<(), ApiError> {
    let IpAddresses { listed, reserved } = api
        .cache(kind(GROUP, "ipaddresses"))
        .indexed(IpAddresses::clone);
    let held = cluster_ips(api);

    let mut writes = Vec::new();
    for (address, (holder, revision)) in &listed {
        if held.get(address) != Some(holder) {
            writes.push((
                *address,
                Write::Delete {
                    revision: *revision,
                },
            ));
        }
    }
    for (address, holder) in held {
        if !listed.contains_key(&address) && !reserved.contains(&address) {
            writes.push((address, Write::Create { holder }));
        }
    }

    let results: Vec<_> = futures::stream::iter(writes)
        .map(|(address, write)| write.apply(api, address))
        .buffer_unordered(limits::IP_ADDRESS_WRITES_AT_ONCE)
        .collect()
        .await;
    results.into_iter().collect()
}

/// A write of an IPAddress.
enum Write {
    Create { holder: Arc<str> },
    Delete { revision: i64 },
}

impl Write {
    async fn apply(self, api: &Api, address: IpAddr) -> Result<(), ApiError> {
        let kind = kind(GROUP, "ipaddresses");
        let name = address.to_string();
        let options = written_by("kube-apiserver", "");

        match self {
            Self::Create { holder } => {
                let (namespace, service) = holder.split_once('/').unwrap_or_default();
                let family = Family::of(address).name();
                let labels =
                    json!({MANAGED_BY: ALLOCATOR, "ipaddress.kubernetes.io/ip-family": family});
                let object = json!({
                    "metadata": {"name": name, "labels": labels},
                    "spec": {"parentRef": {"group": "", "resource": "services", "namespace": namespace, "name": service}},
                });
                api.create(kind, None, object, &options).await.map(drop)
            }
            Self::Delete { revision } => {
                let unchanged = DeleteOptions {
                    resource_version: Some(revision.to_string()),
                    ..DeleteOptions::default()
                };
                let key = ObjectKey::new(kind, None, &name);
                api.delete(key, &unchanged, &options).await.map(drop)
            }
        }
    }
}
