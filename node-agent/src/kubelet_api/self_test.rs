//! `/kontiki/v1/self-test`: makes the agent's parts do what a pod needs of them.
//!
//! `kontiki upgrade` asks before it keeps a new release. An idle node would otherwise pass with a
//! runtime that can start no container.

#![allow(clippy::disallowed_methods)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::routing::get;
use tokio::sync::OnceCell;

use super::KubeletApi;
use crate::health::{SELF_TEST_PATH, State};
use crate::network::dns::probe;
use crate::runtime::Runtime;

pub(crate) struct SelfTest {
    runtime: Runtime,
    scratch_dir: PathBuf,
    /// It stays empty if cluster DNS is turned off.
    pub dns: OnceLock<ClusterDns>,
    /// One success lasts for the agent's life, because the command asks several times a second.
    rehearsal: OnceCell<()>,
}

pub(crate) struct ClusterDns {
    /// Where it listens over UDP.
    pub server: SocketAddr,
    pub domain: String,
}

impl SelfTest {
    pub(crate) fn new(runtime: Runtime, scratch_dir: PathBuf) -> Self {
        Self {
            runtime,
            scratch_dir,
            dns: OnceLock::new(),
            rehearsal: OnceCell::new(),
        }
    }

    async fn run(self: Arc<Self>) -> State {
        let state = self.runtime.health().state();
        if state != State::Working {
            return state;
        }

        let rehearse = || self.runtime.rehearse(&self.scratch_dir);
        if let Err(error) = self.rehearsal.get_or_try_init(rehearse).await {
            return State::Failed(format!("no container can start: {error}"));
        }

        if let Some(dns) = self.dns.get()
            && let Err(error) = probe::resolve_api(dns.server, &dns.domain).await
        {
            return State::Failed(format!("cluster DNS does not work: {error}"));
        }
        State::Working
    }
}

impl KubeletApi {
    pub(crate) fn with_self_test(mut self, self_test: Arc<SelfTest>) -> Self {
        let answer = async move || {
            // In its own task, the test removes its sandbox even if the client has gone.
            let state = tokio::spawn(self_test.run()).await;
            Json(state.unwrap_or_else(|panic| State::Failed(panic.to_string())))
        };
        self.router = self.router.route(SELF_TEST_PATH, get(answer));
        self
    }
}
