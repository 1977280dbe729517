//! Where `kontiki kubeconfig` finds the cluster's keys and its store.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_admin::etcd::Access;
use kontiki_admin::layout::SERVER_DIR;
use kontiki_admin::{kubeconfig, local};
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki::ClusterPki;
use kontiki_control::storage::{Storage, StoreFailure};

/// Is asked on a machine without a server's default directory.
const LOCAL_STORE: &str = "http://127.0.0.1:2379";
/// Long enough for an election. An administrator whose cluster is down waits this long for a
/// kubeconfig.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(mut_arg("user", |user| user.long("etcd-user").help("User of the store: NAME:PASSWORD, or NAME with --password")))]
#[command(mut_arg("password", |password| password.requires(clap::builder::Resettable::Reset)))]
pub struct Cluster {
    #[command(flatten)]
    intent: local::Intent,
    #[command(flatten)]
    pub server: local::Server,
    /// Use the store at these comma-separated client URLs instead. The cluster's keys are not
    /// written to this machine.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    etcd_servers: Vec<String>,
    #[command(flatten)]
    access: Access,
}

impl Cluster {
    /// Names the cluster that a command is about to change.
    pub fn announce(&self) {
        match &self.etcd_servers[..] {
            _ if !self.is_remote() => self.server.announce(),
            [] => kubeconfig::announce(format_args!("the store at {LOCAL_STORE}")),
            given => kubeconfig::announce(format_args!("the store at {}", given.join(","))),
        }
    }

    /// Works like [`Self::announce`], but fails if the user may mean kubectl's cluster instead.
    pub fn check_intent(&self) -> Result<()> {
        if !self.is_remote() {
            return self.intent.check(&self.server);
        }
        self.announce();
        Ok(())
    }

    /// The keys on a server's disk, which are there even while the cluster is down, or else those
    /// in the store.
    pub async fn keys(&self) -> Result<ClusterPki> {
        if self.is_remote() {
            let pki = ClusterPki::fetch(self.store().await?.kv(), CERTIFICATE_LIFETIME).await;
            return pki.context("cannot read the cluster's keys");
        }

        let data_dir = &self.server.data_dir;
        kontiki_data_dir::format::check(data_dir)?;
        ClusterPki::cached(&data_dir.join("pki"), CERTIFICATE_LIFETIME)?.with_context(|| {
            format!(
                "no cluster keys in {}: give a server's --data-dir, or the store with --etcd-servers",
                data_dir.display()
            )
        })
    }

    pub async fn store(&self) -> Result<Storage> {
        if !self.is_remote() {
            let connecting = tokio::time::timeout(STORE_TIMEOUT, self.server.store()).await;
            return Ok(Storage::over(
                connecting.context("the server on this machine does not answer")??,
            ));
        }

        let Some((last, others)) = self.etcd_servers.split_last() else {
            let context = format!(
                "no server in {SERVER_DIR}: give its --data-dir, or the store with --etcd-servers"
            );
            return Ok(Storage::over(
                self.access.connect(LOCAL_STORE).await.context(context)?,
            ));
        };

        // Only the last endpoint's error is reported.
        for endpoint in others {
            if let Ok(connection) = self.access.connect(endpoint.trim()).await {
                return Ok(Storage::over(connection));
            }
        }
        Ok(Storage::over(self.access.connect(last.trim()).await?))
    }

    /// The administrator's access to the API of the same cluster.
    pub async fn api(&self) -> Result<kube::Client> {
        ensure!(
            !self.is_remote(),
            "--namespace needs the API: run this command on a server"
        );
        self.server.api().await
    }

    /// The cluster with `user` logged in to its store, if that is what `--user` meant before it
    /// named a kubeconfig's user.
    pub fn with_login(&self, user: &str) -> Option<Self> {
        let access = self.access.with_login(user)?;
        self.is_remote().then(|| Self {
            access,
            ..self.clone()
        })
    }

    fn is_remote(&self) -> bool {
        let data_dir = &self.server.data_dir;
        !self.etcd_servers.is_empty() || (data_dir == Path::new(SERVER_DIR) && !data_dir.exists())
    }
}

/// Gives up on a store without a quorum sooner than an API server would.
pub async fn in_time<T>(request: impl Future<Output = Result<T, StoreFailure>>) -> Result<T> {
    let answer = tokio::time::timeout(STORE_TIMEOUT, request).await.ok();
    Ok(answer
        .context("the store does not answer; `kontiki status` shows whether it has a quorum")??)
}
