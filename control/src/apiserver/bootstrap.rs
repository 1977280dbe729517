//! Objects that every cluster has: its keys, the built-in namespaces, `default/kubernetes` with the
//! addresses of all running servers, and `kube-system/kube-dns`.
//!
//! Idempotent, and safe to run on all servers at once. Each server registers its address under a
//! key that expires with it.

mod addresses;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use kontiki_auth::authentication::user::{APISERVER, MASTERS};
use kontiki_auth::authorization::defaults;
use kontiki_auth::pki::{ClusterPki, PkiError};
use kontiki_informers::volumes::LOCAL_PROVISIONER;
use kontiki_kinds::catalog::apiregistration::api_service;
use kontiki_kinds::catalog::networking::ingress_class;
use kontiki_kinds::catalog::scheduling::priority_class;
use kontiki_kinds::catalog::service_ranges;
use kontiki_kinds::catalog::storage::storage_class;
use kontiki_kinds::catalog::{Context, Kind, Ranges, Target, User, kind};
use kontiki_rules::annotations::ENFORCE_SIZE;
use kontiki_rules::backoff::Backoff;
use kontiki_rules::ingress;
use kontiki_rules::parts::{Disabled, Part};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1, networking_v1, rbac_v1};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

pub use self::addresses::outdated_servers;
pub(crate) use self::addresses::{Registration, SERVERS};
use super::api::{Api, ObjectKey, WriteOptions, cache_key, core_kind};
use crate::storage::Storage;

/// Present once the default StorageClass has been created, so that it does not come back if
/// somebody deletes it.
const HAS_STORAGE_CLASS: &str = "/kontiki/has-default-storageclass";
/// The same for the IngressClass of the node agents.
const HAS_INGRESS_CLASS: &str = "/kontiki/has-ingressclass";

/// Default roles that are created at once.
const ROLES_AT_ONCE: usize = 16;

const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Opens the cluster's keys, cached in `folder`. Waits for a store with a leader.
///
/// # Errors
/// For failures other than the store's.
pub(crate) async fn open_pki(
    storage: &Storage,
    folder: &Path,
    lifetime: Duration,
) -> Result<ClusterPki, PkiError> {
    loop {
        match ClusterPki::open(storage.kv(), folder, lifetime).await {
            Err(PkiError::Store(status)) => {
                tracing::info!(%status, "waiting for the store to become available");
                storage.leave_current_endpoint();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            other => return other,
        }
    }
}

/// Cluster IP of `default/kubernetes`, the first in the range.
pub(crate) fn kubernetes_service_ip(ranges: &Ranges) -> IpAddr {
    ranges.services.ipv4.nth(1)
}

/// Cluster IP of `kube-system/kube-dns`: the tenth, as in other clusters.
fn dns_service_ip(ranges: &Ranges) -> IpAddr {
    ranges.services.ipv4.nth(10)
}

/// Creates missing objects, then keeps the servers' addresses up to date until `shutdown`.
pub(crate) async fn maintain_cluster_objects(
    own: Registration,
    pki: Arc<ClusterPki>,
    disabled: Disabled,
    shutdown: CancellationToken,
) {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    let work = async {
        while let Err(error) = create_objects(&own.api, own.address.port(), &pki, &disabled).await {
            tracing::debug!(%error, "cannot create the built-in objects yet, retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        own.keep().await;
    };
    shutdown.run_until_cancelled(work).await;
}

/// Its writes bypass authorization, so it needs no group.
fn system() -> User {
    User::new(APISERVER, Vec::new())
}

async fn create_objects(
    api: &Api,
    port: u16,
    pki: &ClusterPki,
    disabled: &Disabled,
) -> Result<(), ApiError> {
    for name in NAMESPACES {
        let namespace = json!({"metadata": {"name": name}});
        create_if_absent(api, core_kind("namespaces"), None, namespace).await?;
    }

    create_kubernetes_service(api, port).await?;
    if !disabled.contains(Part::Dns) {
        create_dns_service(api).await?;
    }
    create_service_cidr(api).await?;
    if let Err(error) = add_second_family(api).await {
        tracing::warn!(%error, "cannot add the IPv6 range to the default ServiceCIDR");
    }

    for (name, value) in priority_class::SYSTEM_CLASSES {
        let class = json!({"metadata": {"name": name}, "value": value});
        let classes = kind("scheduling.k8s.io", "priorityclasses");
        create_if_absent(api, classes, None, class).await?;
    }

    // Aggregated API servers read here how to authenticate the requests that we forward.
    let (proxy_authority, proxy_name) = pki.proxy_identity();
    let authentication = json!({
        "metadata": {"name": "extension-apiserver-authentication", "namespace": "kube-system"},
        "data": {
            "client-ca-file": pki.ca_pem(),
            "requestheader-client-ca-file": proxy_authority,
            "requestheader-allowed-names": json!([proxy_name]).to_string(),
            "requestheader-username-headers": "[\"X-Remote-User\"]",
            "requestheader-group-headers": "[\"X-Remote-Group\"]",
            "requestheader-extra-headers-prefix": "[\"X-Remote-Extra-\"]",
        },
    });
    let config_maps = core_kind("configmaps");
    create_if_absent(api, config_maps, Some("kube-system"), authentication).await
}

/// Creates the default StorageClass and IngressClass in a new cluster.
pub(crate) async fn create_classes(api: Api, disabled: Disabled, shutdown: CancellationToken) {
    let create = async || {
        if !disabled.contains(Part::LocalStorage) {
            create_storage_class(&api).await?;
        }
        if !disabled.contains(Part::Ingress) {
            create_ingress_class(&api).await?;
        }
        Ok::<_, ApiError>(())
    };

    let work = async {
        while let Err(error) = create().await {
            tracing::debug!(%error, "cannot create the default classes yet, retrying");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

async fn create_storage_class(api: &Api) -> Result<(), ApiError> {
    if api.storage().get(HAS_STORAGE_CLASS).await?.0.is_some() {
        return Ok(());
    }

    let annotations = json!({storage_class::DEFAULT_ANNOTATION: "true", ENFORCE_SIZE: "true"});
    let class = json!({
        "metadata": {"name": "local-path", "annotations": annotations},
        "allowVolumeExpansion": true,
        "provisioner": LOCAL_PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    create_if_absent(api, kind("storage.k8s.io", "storageclasses"), None, class).await?;
    api.storage().create(HAS_STORAGE_CLASS, "", &[], 0).await?;
    Ok(())
}

async fn create_ingress_class(api: &Api) -> Result<(), ApiError> {
    if api.storage().get(HAS_INGRESS_CLASS).await?.0.is_some() {
        return Ok(());
    }

    let kind = kind("networking.k8s.io", "ingressclasses");
    let classes = api.cache(kind);
    classes.wait_for_latest().await?;
    // An older cluster may already have chosen another controller.
    let has_default = classes.all().iter().any(|class| {
        typed::metadata(&class.object())
            .annotations()
            .get(ingress_class::DEFAULT_ANNOTATION)
            == Some("true")
    });

    let class = json!({
        "metadata": {
            "name": ingress::CLASS, "annotations": {ingress_class::DEFAULT_ANNOTATION: (!has_default).to_string()},
        },
        "spec": {"controller": ingress::CONTROLLER},
    });
    create_if_absent(api, kind, None, class).await?;
    api.storage().create(HAS_INGRESS_CLASS, "", &[], 0).await?;
    Ok(())
}

/// Creates the Service by which pods reach the servers.
async fn create_kubernetes_service(api: &Api, port: u16) -> Result<(), ApiError> {
    let service = json!({
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": kubernetes_service_ip(api.ranges()).to_string(), "sessionAffinity": "None",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    });
    create_if_absent(api, core_kind("services"), Some("default"), service).await
}

/// Creates the Service of cluster DNS. It has no selector, because the node agents answer for it.
async fn create_dns_service(api: &Api) -> Result<(), ApiError> {
    let labels = json!({
        "k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "KubeDNS",
    });
    let mut service = json!({
        "metadata": {"name": "kube-dns", "namespace": "kube-system", "labels": labels},
        "spec": {
            "type": "ClusterIP", "clusterIP": dns_service_ip(api.ranges()).to_string(),
            "ports": [{"name": "dns", "protocol": "UDP", "port": 53}, {"name": "dns-tcp", "protocol": "TCP", "port": 53}],
        },
    });

    let services = core_kind("services");
    match create_if_absent(api, services, Some("kube-system"), service.clone()).await {
        // Another Service has the address, or the range is too small. Agents find the Service by
        // its name.
        Err(error) if error.code == 422 => {
            core_v1::Service::edit(&mut service)
                .spec()
                .cluster_ip()
                .set("");
            create_if_absent(api, services, Some("kube-system"), service).await
        }
        result => result,
    }
}

/// The cluster may have become dual-stack since its default ServiceCIDR was created.
async fn add_second_family(api: &Api) -> Result<(), ApiError> {
    let own = api.ranges().services;
    if own.ipv6.is_none() {
        return Ok(());
    }

    let edit = |old: &Value, _: &Context| {
        let mut new = old.clone();
        service_ranges::add_second_family(&mut new, own);
        Ok(new)
    };
    // Policies that protect ServiceCIDRs know upstream's server by this group.
    let options = WriteOptions::of(User::new(APISERVER, vec![MASTERS.to_owned()]));
    let key = ObjectKey::new(
        kind("networking.k8s.io", "servicecidrs"),
        None,
        service_ranges::DEFAULT,
    );
    api.modify(key, Target::Main, &options, edit)
        .await
        .map(drop)
}

/// Publishes the range of cluster IPs.
pub(super) async fn create_service_cidr(api: &Api) -> Result<(), ApiError> {
    let kind = kind("networking.k8s.io", "servicecidrs");
    let cidrs: Vec<_> = api
        .ranges()
        .services
        .iter()
        .map(|range| range.to_string())
        .collect();
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": cidrs}});
    create_if_absent(api, kind, None, cidr).await?;

    let set_ready = |old: &Value, ctx: &Context| {
        let mut new = old.clone();
        let status = networking_v1::ServiceCIDR::of(old).status();
        if status.conditions().is_empty() {
            let ready = json!({
                "type": "Ready", "status": "True", "reason": "", "lastTransitionTime": ctx.now,
                "message": "Kubernetes default Service CIDR is ready",
            });
            let mut cidr = networking_v1::ServiceCIDR::edit(&mut new);
            cidr.status().create().conditions().set_items([ready]);
        }
        Ok(new)
    };
    let options = WriteOptions {
        subresource: "status".to_owned(),
        ..WriteOptions::of(system())
    };
    let key = ObjectKey::new(kind, None, "kubernetes");
    api.modify(key, Target::Status, &options, set_ready)
        .await
        .map(drop)
}

/// Creates missing default roles and bindings, and adds missing rules to the roles.
pub(crate) async fn create_roles(api: Api, shutdown: CancellationToken) {
    let work = async {
        while let Err(error) = create_missing_roles(&api).await {
            tracing::debug!(%error, "cannot create the default roles yet, retrying");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        api.admission().set_default_roles_stored();
    };
    shutdown.run_until_cancelled(work).await;
}

async fn create_missing_roles(api: &Api) -> Result<(), ApiError> {
    // Authorization reads the same caches, so they have to know all roles before and after.
    api.caches().wait_for_policy().await?;

    futures::stream::iter(defaults::objects())
        .map(|default| reconcile_role(api, default))
        .buffered(ROLES_AT_ONCE)
        .try_collect::<()>()
        .await?;
    api.caches().wait_for_policy().await
}

async fn reconcile_role(api: &Api, default: defaults::Default) -> Result<(), ApiError> {
    let kind = kind("rbac.authorization.k8s.io", default.resource);
    let namespace = default.namespace.as_deref();
    let name = typed::metadata(&default.object).name();
    let options = WriteOptions::of(system());

    let cached = cache_key(namespace.unwrap_or_default(), name);
    let Some(stored) = api.cache(kind).get(&cached) else {
        let object = with_restriction_of_discovery(api, default.object);
        return create_unless_taken(api, kind, namespace, object).await;
    };

    let stored = stored.object();
    if with_default_rules(&stored, &default.object) != stored {
        let key = ObjectKey::new(kind, namespace, name);
        let edit = |old: &Value, _: &Context| Ok(with_default_rules(old, &default.object));
        api.modify(key, Target::Main, &options, edit).await?;
    }
    Ok(())
}

/// `system:public-info-viewer` was split from `system:discovery`. If an administrator has taken
/// control of that binding, a new one for public information is no more open than it.
fn with_restriction_of_discovery(api: &Api, mut default: Value) -> Value {
    let role = rbac_v1::ClusterRoleBinding::of(&default).role_ref();
    if role.name() != "system:public-info-viewer" {
        return default;
    }

    let bindings = api.cache(kind("rbac.authorization.k8s.io", "clusterrolebindings"));
    let discovery = bindings.get("system:discovery").map(|entry| entry.object());
    if let Some(mut discovery) = discovery.filter(|binding| !is_updated(binding)) {
        default["subjects"] = discovery["subjects"].take();
        default["metadata"]["annotations"] = discovery["metadata"]["annotations"].take();
    }
    default
}

fn is_updated(stored: &Value) -> bool {
    let annotations = typed::metadata(stored).annotations();
    annotations.get("rbac.authorization.kubernetes.io/autoupdate") != Some("false")
}

fn with_default_rules(stored: &Value, default: &Value) -> Value {
    let [rules, wanted] = [stored, default].map(|role| rbac_v1::Role::of(role).rules().as_slice());
    let missing: Vec<_> = wanted.iter().filter(|rule| !rules.contains(rule)).collect();

    let mut role = stored.clone();
    if is_updated(stored) && !missing.is_empty() {
        let all = rules.iter().chain(missing).cloned();
        rbac_v1::Role::edit(&mut role).rules().set_items(all);
    }
    role
}

/// Creates the missing APIServices of the built-in groups. Only people read them, so readiness does
/// not wait.
pub(crate) async fn create_api_services(api: Api, shutdown: CancellationToken) {
    let kind = kind("apiregistration.k8s.io", "apiservices");
    let create = |service| create_if_absent(&api, kind, None, service);
    let work = async {
        while let Err(error) =
            futures::future::try_join_all(api_service::built_in().into_iter().map(create)).await
        {
            tracing::debug!(%error, "cannot create the built-in APIServices yet, retrying");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

async fn create_if_absent(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    object: Value,
) -> Result<(), ApiError> {
    let key = ObjectKey::new(kind, namespace, typed::metadata(&object).name());

    // Read first: creating an existing Service fails because of its cluster IP, not its name.
    match api.get(key).await {
        Err(error) if error.code == 404 => {}
        found => return found.map(drop),
    }

    create_unless_taken(api, kind, namespace, object).await
}

/// Another server may create the same object at the same time.
async fn create_unless_taken(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    object: Value,
) -> Result<(), ApiError> {
    match api
        .create(kind, namespace, object, &WriteOptions::of(system()))
        .await
    {
        Ok(_) => Ok(()),
        Err(error) if error.reason == "AlreadyExists" => Ok(()),
        Err(error) => Err(error),
    }
}
