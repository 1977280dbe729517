//! The clusters on this machine, for commands that are not told which one to use.

use std::path::{Path, PathBuf};

use anyhow::Result;
use kontiki_admin::kubeconfig::Source as KubeconfigSource;
use kontiki_admin::local;
use kontiki_etcd_client::access::Access;
use kontiki_etcd_client::locate::{Choice, Source, Store};

use super::run::dev;

pub fn dev_kubeconfig(name: Option<&str>) -> Result<PathBuf> {
    Ok(dev::describe(name)?.kubeconfig)
}

/// Returns the stores that `choice` can mean, in the order in which `kontiki status` tries them.
pub fn stores(choice: &Choice, access: &Access) -> Result<Vec<Store>> {
    if let Some(dir) = &choice.data_dir {
        return Ok(vec![in_dir(dir, access)?]);
    }

    let variable = std::env::var(dev::VARIABLE)
        .ok()
        .filter(|name| !name.is_empty());
    if let Some(name) = choice.cluster.clone().or(variable) {
        return Ok(vec![of_dev(dev::describe(Some(&name))?, access)]);
    }

    let server = of_server(&local::Server::here(), access).ok();
    let dev = dev_of_kubectl().or_else(|| dev::describe(None).ok());
    let dev = dev.map(|ready| of_dev(ready, access));

    // A plain etcd on the default port comes before `kontiki dev`, as it does for etcdctl.
    let candidates = [server, Some(Store::at_default_port(access)), dev];
    Ok(candidates.into_iter().flatten().collect())
}

fn in_dir(dir: &Path, access: &Access) -> Result<Store> {
    if dev::is_cluster(dir) {
        let root = std::path::absolute(dir)?.display().to_string();
        Ok(of_dev(dev::describe(Some(&root))?, access))
    } else {
        of_server(&local::Server::in_dir(dir), access)
    }
}

fn of_server(server: &local::Server, access: &Access) -> Result<Store> {
    let (endpoint, access) = server.store_access(access.clone())?;
    Ok(Store {
        endpoints: vec![endpoint],
        access,
        source: Source::Found(format!("the server in {}", server.data_dir.display())),
    })
}

/// Returns the development cluster of kubectl's current context, if the context is of one.
fn dev_of_kubectl() -> Option<dev::Ready> {
    let context = KubeconfigSource::default().read().ok()?.current_context?;
    dev::describe_context(&context)
}

fn of_dev(ready: dev::Ready, access: &Access) -> Store {
    // The client's file has its key too.
    let access = access
        .clone()
        .with_certificate(ready.etcdctl.cacert, ready.etcdctl.cert);
    Store {
        endpoints: ready.endpoints,
        access,
        source: Source::Found(format!("the development cluster {}", ready.context)),
    }
}
