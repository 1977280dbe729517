//! Finds the store that a command means: the one that its flags or `ETCDCTL_ENDPOINTS` name, or
//! else the first store on this machine that answers.
//!
//! Only the program knows its servers and development clusters, so it supplies them as [`Nearby`].

use std::error::Error as _;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::access::{Access, Unreachable};
use crate::connection;
use crate::tls_probe::is_listening;

const ENDPOINTS_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
/// etcdctl uses this address unless it is given another.
const DEFAULT_ADDRESS: &str = "127.0.0.1:2379";

/// The flags that choose a store.
#[allow(rustdoc::bare_urls, reason = "these comments are the help text")]
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct Choice {
    /// Comma-separated client URLs [default: ETCDCTL_ENDPOINTS, else the server on this machine,
    /// else http://127.0.0.1:2379, else a running `kontiki dev`].
    #[arg(long, value_name = "URLS")]
    pub endpoints: Option<String>,
    /// Data directory of a server on this machine, or of `kontiki up`.
    #[arg(long, value_name = "DIR", conflicts_with = "endpoints")]
    pub data_dir: Option<PathBuf>,
    /// A cluster of `kontiki dev`, by its name or directory.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["endpoints", "data_dir"])]
    pub cluster: Option<String>,
}

/// Lists the stores on this machine that a choice can mean, in the order in which to try them.
pub type Nearby<'a> = &'a dyn Fn(&Choice, &Access) -> Result<Vec<Store>>;

#[derive(Clone, Debug)]
pub struct Store {
    pub endpoints: Vec<String>,
    pub access: Access,
    pub source: Source,
}

/// Why a command has come to a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Flag,
    Environment,
    /// The store is only guessed to be at etcd's default address.
    DefaultPort,
    /// The store was found. The text describes it, as in "the server in DIR".
    Found(String),
}

impl Choice {
    /// Returns the store that the user has named by its URLs.
    pub fn named(&self, access: &Access) -> Option<Store> {
        if let Some(urls) = &self.endpoints {
            return Some(Store::at(urls, access, Source::Flag));
        }
        if self.data_dir.is_some() || self.cluster.is_some() {
            return None;
        }

        let urls = std::env::var(ENDPOINTS_VARIABLE).ok()?;
        (!urls.is_empty()).then(|| Store::at(&urls, access, Source::Environment))
    }

    /// Returns the first store that answers, or `None` if this machine shows no sign of a store.
    ///
    /// # Errors
    /// When there are stores and none answers. The error says what to do.
    pub async fn find(&self, access: &Access, nearby: Nearby<'_>) -> Result<Option<Store>> {
        let candidates = match self.named(access) {
            Some(store) => vec![store],
            None => nearby(self, access)?,
        };

        let mut first_error = None;
        for store in candidates {
            if store.source == Source::DefaultPort && !is_listening(DEFAULT_ADDRESS).await {
                continue;
            }
            match store.check().await {
                Ok(()) => return Ok(Some(store)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(None), Err)
    }

    /// Finds the store for a command that cannot do without it.
    ///
    /// # Errors
    /// As [`Choice::find`], and also when there is no store.
    pub async fn require(&self, access: &Access, nearby: Nearby<'_>) -> Result<Store> {
        match self.find(access, nearby).await? {
            Some(store) => Ok(store),
            None => bail!(
                "no store runs on this machine: start one with `kontiki dev start`, run this as root on a \
                 server, or name one with --endpoints"
            ),
        }
    }
}

impl Store {
    /// `urls` are separated by commas.
    pub fn at(urls: &str, access: &Access, source: Source) -> Self {
        let urls = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
        Self {
            endpoints: urls.map(str::to_owned).collect(),
            access: access.clone(),
            source,
        }
    }

    pub fn at_default_port(access: &Access) -> Self {
        let url = format!("http://{DEFAULT_ADDRESS}");
        Self::at(&url, access, Source::DefaultPort)
    }

    /// Checks that the store can be reached.
    ///
    /// # Errors
    /// When no endpoint answers. The error says what to do.
    pub async fn check(&self) -> Result<()> {
        ensure!(!self.endpoints.is_empty(), "the list of URLs is empty");
        let Err(error) = self.ask_for_status().await else {
            return Ok(());
        };

        let error = self.access.explain(&self.endpoints[0], error).await;
        match &self.source {
            Source::Found(place) => {
                bail!("{place} does not answer: {error:#}; see `kontiki status`")
            }
            Source::Flag | Source::Environment | Source::DefaultPort => Err(error),
        }
    }

    /// Asks all endpoints at once, so that a frozen member holds nothing up. The error is that of
    /// the first endpoint.
    async fn ask_for_status(&self) -> Result<()> {
        let mut answers = FuturesUnordered::new();
        for (place, endpoint) in self.endpoints.iter().enumerate() {
            answers.push(async move { (place, self.ask_one(endpoint).await) });
        }

        let mut outcome = Ok(());
        while let Some((place, answer)) = answers.next().await {
            match answer {
                Ok(()) => return Ok(()),
                Err(error) if place == 0 => outcome = Err(error),
                Err(_) => {}
            }
        }
        outcome
    }

    async fn ask_one(&self, endpoint: &str) -> Result<()> {
        let connection = connection::connect(&self.access, endpoint).await?;
        let mut client = MaintenanceClient::new(connection);

        match client.status(pb::StatusRequest {}).await {
            // A status without a cause is the server's own, and a refusal is an answer too.
            Err(status) if status.source().is_some() => {
                let cause = anyhow::Error::new(status).root_cause().to_string();
                Err(anyhow!(cause).context(Unreachable(endpoint.to_owned())))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }
}
