//! The web view of the cluster on loopback, with the rights of a kubeconfig.
//!
//! [`model`] and [`feeds`] keep what the API says in memory. A page ([`pages`]) is a function of
//! that, and never waits. [`routes`] sends it once, and again as a server-sent event whenever it
//! differs; a small script patches the document. [`forms`] change things, and [`shell`] runs one in a
//! container. [`gate`] decides who gets in. Under `kontiki dev`,
//! [`drill`] adds faults.

#![allow(clippy::disallowed_methods, reason = "a server is an edge")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

mod actions;
mod answers;
mod colours;
pub mod drill;
mod feeds;
mod forms;
mod gate;
mod guard;
mod item;
mod listener;
mod log;
mod model;
mod pages;
mod parameters;
mod routes;
mod shell;
mod target;
mod terminal;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_admin::net;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub const DEFAULT_PORT: u16 = 6440;

/// What all pages share.
struct App {
    client: kube::Client,
    /// Every page names it.
    cluster: String,
    /// The namespace of the kubeconfig's context.
    namespace: String,
    gate: gate::Gate,
    model: model::Model,
    feeds: feeds::Feeds,
    drill: Option<drill::Drill>,
    /// Signals that a page may look different now.
    changed: watch::Sender<()>,
}

/// Asks nothing of the cluster until a page is opened.
pub struct View {
    listener: TcpListener,
    app: Arc<App>,
}

impl View {
    pub async fn bind(
        port: u16,
        config: kube::Config,
        drill: Option<drill::Drill>,
    ) -> Result<Self> {
        Self::bind_named(config.cluster_url.to_string(), port, config, drill).await
    }

    /// Binds the view for a `config` whose URL does not tell the `cluster`, such as that of a
    /// proxy.
    pub async fn bind_named(
        cluster: String,
        port: u16,
        mut config: kube::Config,
        drill: Option<drill::Drill>,
    ) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| net::cannot_listen(address, error))?;

        let namespace = config.default_namespace.clone();
        let gate = gate::Gate::new(listener.local_addr()?.port());
        // A page shows a failure at once, and its feed tries again.
        config.default_retry = false;
        let client = kube::Client::try_from(config).context("invalid kubeconfig")?;

        let (model, feeds, changed) = Default::default();
        Ok(Self {
            listener,
            app: Arc::new(App {
                client,
                cluster,
                namespace,
                gate,
                model,
                feeds,
                drill,
                changed,
            }),
        })
    }

    /// Works once. The next one is then printed on standard error.
    pub fn link(&self) -> String {
        self.app.gate.link()
    }

    /// Gives the current [`Self::link`], also while the view is served.
    pub fn links(&self) -> impl Fn() -> String + use<> {
        let app = self.app.clone();
        move || app.gate.link()
    }

    pub async fn serve(self) -> Result<()> {
        match listener::serve(self.listener, routes::router(self.app)).await {}
    }
}
