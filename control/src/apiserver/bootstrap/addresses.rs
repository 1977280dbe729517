//! The addresses of all running servers, as endpoints of `default/kubernetes`.
//!
//! Each server registers its own address under a key that expires with it, and writes those of all
//! servers. They agree on the result, so it does not matter who writes last.

mod liveness;
mod outdated;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use kontiki_kinds::catalog::{Context, Target, kind};
use kontiki_kinds::verbs::DeleteOptions;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::outdated::outdated_servers;
use super::{create_if_absent, create_kubernetes_service, system};
use crate::apiserver::api::{Api, ObjectKey, WriteOptions, core_kind};
use crate::{limits, polling};

/// Prefix under which running servers register their addresses.
pub(crate) const SERVERS: &str = "/kontiki/servers/";

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const US: &str = "kube-apiserver";

const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This server's entries under [`SERVERS`].
#[derive(Clone)]
pub(crate) struct Registration {
    pub api: Api,
    pub address: SocketAddr,
    /// A host and a port for node agents, beside the address.
    pub named: Option<String>,
    /// The ID of the member that runs in this process.
    pub member: Option<u64>,
    /// Of the store, if a member runs in this process.
    pub connected_members: Option<watch::Receiver<Option<usize>>>,
    pub withdrawn: CancellationToken,
}

/// All that decides whether the endpoints of the Service are right.
#[derive(PartialEq, Eq)]
struct Observed {
    servers: BTreeSet<SocketAddr>,
    endpoints_revision: Option<i64>,
    slice_revisions: Vec<i64>,
}

impl Registration {
    /// Never returns.
    pub(super) async fn keep(&self) {
        let renewing = async {
            let mut published = None;
            loop {
                match self.renew(&mut published).await {
                    Ok(()) => polling::tick(RENEW_INTERVAL).await,
                    Err(error) => {
                        tracing::debug!(%error, "cannot update the servers' addresses");
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        };

        let both = futures::future::join(renewing, self.remove_dead_servers());
        self.withdrawn.run_until_cancelled(both).await;
        std::future::pending().await
    }

    /// `published` is the state in which the endpoints were last made right.
    async fn renew(&self, published: &mut Option<Observed>) -> Result<(), ApiError> {
        let storage = self.api.storage();
        // An entry that is there at the start may be that of another release.
        let is_first = published.is_none();
        for address in std::iter::once(self.address.to_string()).chain(self.named.clone()) {
            let own = format!("{SERVERS}{address}");
            // Renewing the lease needs no write, so an idle cluster leaves its disks alone.
            if !is_first && storage.keep_alive(own.clone()).await? {
                continue;
            }

            let (present, _) = storage.get(own.clone()).await?;
            let expected = present.map_or(0, |stored| stored.mod_revision);
            let is_named = self.named.as_ref() == Some(&address);
            let mark = (!is_named).then(|| outdated::mark(self.address, self.member));
            storage
                .update(
                    own,
                    address,
                    expected,
                    mark.as_slice(),
                    limits::SERVER_ADDRESS_TTL_S,
                )
                .await?;
        }
        if is_first {
            outdated::collect(storage).await?;
        }

        // Even a write that changes nothing passes admission and validation, which is most of
        // the code that an idle server would run.
        let observed = self.observe().await?;
        if published.as_ref() != Some(&observed) {
            self.publish().await?;
            *published = Some(observed);
        }

        // Somebody may have deleted it, by mistake or to move it to another range.
        if self
            .api
            .cached("services", "default", "kubernetes")
            .is_none()
        {
            create_kubernetes_service(&self.api, self.address.port()).await?;
        }
        Ok(())
    }

    async fn observe(&self) -> Result<Observed, ApiError> {
        let key = ObjectKey::core("endpoints", Some("default"), "kubernetes");
        let (endpoints, _) = self.api.storage().get(key.storage_key()).await?;

        let slices = self.api.cache(kind("discovery.k8s.io", "endpointslices"));
        slices.wait_ready().await?;
        let slices = slices.within(Some("default"), None).into_iter();
        let slices = slices.filter(|slice| slice.label(MANAGED_BY) == Some(US));

        Ok(Observed {
            servers: registered(&self.api).await?,
            endpoints_revision: endpoints.map(|stored| stored.mod_revision),
            slice_revisions: slices.map(|slice| slice.revision).collect(),
        })
    }

    async fn publish(&self) -> Result<(), ApiError> {
        let mut servers = registered(&self.api).await?;
        // Its entry may just have been removed, and the Service must never be empty.
        servers.insert(self.address);
        publish(&self.api, &servers).await
    }

    /// Takes this server out of the endpoints before it stops, or pods would be sent here until its
    /// entry expires. The last server stays.
    pub(crate) async fn withdraw(&self) {
        self.withdrawn.cancel();
        let withdrawing = async {
            let mut others = registered(&self.api).await?;
            if !others.remove(&self.address) || others.is_empty() {
                outdated::unmark(self.api.storage(), self.address, self.member).await?;
                return Ok(false);
            }

            let own = format!("{SERVERS}{}", self.address);
            if let (Some(stored), _) = self.api.storage().get(own.clone()).await? {
                self.api.storage().delete(own, stored.mod_revision).await?;
            }
            publish(&self.api, &others).await.map(|()| true)
        };

        if let Ok(Ok(true)) = tokio::time::timeout(limits::WITHDRAW_TIMEOUT, withdrawing).await {
            // Keep serving until the nodes have seen the new endpoints.
            tokio::time::sleep(limits::WITHDRAW_DELAY).await;
        }
    }
}

async fn registered(api: &Api) -> Result<BTreeSet<SocketAddr>, ApiError> {
    let page = api.storage().range(SERVERS, SERVERS, 0, 0).await?;
    Ok(page
        .items
        .iter()
        .filter_map(|stored| std::str::from_utf8(&stored.value).ok()?.parse().ok())
        .collect())
}

async fn publish(api: &Api, servers: &BTreeSet<SocketAddr>) -> Result<(), ApiError> {
    let endpoints = endpoints(servers);
    write(api, core_kind("endpoints"), &endpoints, &["subsets"]).await?;

    let slices = slices(servers);
    for slice in &slices {
        let kind = kind("discovery.k8s.io", "endpointslices");
        write(api, kind, slice, &["endpoints", "ports"]).await?;
    }
    delete_other_slices(api, &slices).await
}

/// Creates an object, or updates these fields of it.
async fn write(
    api: &Api,
    kind: &std::sync::Arc<kontiki_kinds::catalog::Kind>,
    object: &Value,
    fields: &[&str],
) -> Result<(), ApiError> {
    let key = ObjectKey::new(kind, Some("default"), name_of(object));
    let edit = |old: &Value, _: &Context| {
        let mut new = old.clone();
        for field in fields {
            new[*field] = object[*field].clone();
        }
        Ok(new)
    };

    match api
        .modify(key, Target::Main, &WriteOptions::of(system()), edit)
        .await
    {
        Err(error) if error.code == 404 => {
            create_if_absent(api, kind, Some("default"), object.clone()).await
        }
        other => other.map(drop),
    }
}

/// Deletes the slices of ports that no server has any more.
async fn delete_other_slices(api: &Api, wanted: &[Value]) -> Result<(), ApiError> {
    let kind = kind("discovery.k8s.io", "endpointslices");
    let cache = api.cache(kind);
    cache.wait_ready().await?;

    let slices = cache.within(Some("default"), None).into_iter();
    let slices = slices.filter(|slice| slice.label(MANAGED_BY) == Some(US));
    for slice in slices.filter(|slice| wanted.iter().all(|wanted| name_of(wanted) != &*slice.name))
    {
        let key = ObjectKey::new(kind, Some("default"), &slice.name);
        match api
            .delete(key, &DeleteOptions::default(), &WriteOptions::of(system()))
            .await
        {
            // Another server was faster.
            Err(error) if error.code == 404 => {}
            other => drop(other?),
        }
    }
    Ok(())
}

fn name_of(object: &Value) -> &str {
    typed::metadata(object).name()
}

/// One subset per port, because servers on one machine have different ports.
fn endpoints(servers: &BTreeSet<SocketAddr>) -> Value {
    let subset = |port: u16| {
        let addresses = servers.iter().filter(|server| server.port() == port);
        let addresses: Vec<Value> = addresses
            .map(|server| json!({"ip": server.ip().to_string()}))
            .collect();
        json!({"addresses": addresses, "ports": [{"name": "https", "port": port, "protocol": "TCP"}]})
    };

    let ports: BTreeSet<u16> = servers.iter().map(SocketAddr::port).collect();
    let labels = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
    let subsets: Vec<Value> = ports.into_iter().map(subset).collect();
    json!({"metadata": {"name": "kubernetes", "namespace": "default", "labels": labels}, "subsets": subsets})
}

/// One slice per address family and port. That of the first is called `kubernetes`, as in other
/// clusters.
fn slices(servers: &BTreeSet<SocketAddr>) -> Vec<Value> {
    let group = |server: &SocketAddr| {
        (
            if server.is_ipv4() { "IPv4" } else { "IPv6" },
            server.port(),
        )
    };
    let groups: BTreeSet<(&str, u16)> = servers.iter().map(group).collect();

    let slice = |(index, (family, port)): (usize, (&str, u16))| {
        let name = match index {
            0 => "kubernetes".to_owned(),
            _ => format!("kubernetes-{}-{port}", family.to_lowercase()),
        };
        let members = servers
            .iter()
            .filter(|server| group(server) == (family, port));
        let endpoint = |server: &SocketAddr| json!({"addresses": [server.ip().to_string()], "conditions": {"ready": true}});
        json!({
            "metadata": {
                "name": name, "namespace": "default",
                "labels": {"kubernetes.io/service-name": "kubernetes", MANAGED_BY: US},
            },
            "addressType": family,
            "endpoints": members.map(endpoint).collect::<Vec<_>>(),
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        })
    };

    groups.into_iter().enumerate().map(slice).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn servers_with_different_ports_are_listed_apart() {
        let servers = ["192.0.2.1:6443", "192.0.2.2:6443", "127.0.0.1:6444"]
            .map(|address| address.parse().unwrap());
        let servers = BTreeSet::from(servers);
        let address = |endpoint: &Value| endpoint["addresses"][0].as_str().unwrap().to_owned();
        let slices: Vec<String> = slices(&servers)
            .iter()
            .map(|slice| {
                let addresses: Vec<String> = slice["endpoints"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(address)
                    .collect();
                format!(
                    "{}: {} port {}",
                    name_of(slice),
                    addresses.join(" "),
                    slice["ports"][0]["port"]
                )
            })
            .collect();
        expect![[r#"
            kubernetes: 192.0.2.1 192.0.2.2 port 6443
            kubernetes-ipv4-6444: 127.0.0.1 port 6444"#]]
        .assert_eq(&slices.join("\n"));
        let endpoints = endpoints(&servers);
        assert_eq!(
            endpoints["subsets"][0]["addresses"]
                .as_array()
                .unwrap()
                .len(),
            2
        );
        assert_eq!(endpoints["subsets"][1]["ports"][0]["port"], 6444);
    }
}
