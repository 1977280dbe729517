//! `kontiki up`: a server and a node agent on one machine, as one command.
//!
//! They are two processes, so that a failure of one leaves the other running; this one starts and
//! restarts them. The agent joins through the server beside it, with a token that is made for the
//! purpose. The start ends with the block of [`arrival`].

mod arrival;
mod flags;
mod part;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::future::OptionFuture;
use kontiki_admin::layout::{AGENT, SERVER};
use kontiki_admin::{kubeconfig, local, net, retries};
use kontiki_control::join::{JoinToken, Role};
use kontiki_data_dir::durable;
use kontiki_node_agent::agent::is_shutting_down;
use tokio_util::sync::CancellationToken;

pub use self::flags::Arguments;
use self::part::Part;
use super::node_agent::are_credentials_out_of_date;
use crate::commands::operate::token;
use crate::process::notify::State;
use crate::process::{logging, signals};

const TOKEN_LIFETIME: Duration = Duration::from_secs(300);
/// A server that does not answer delays the restart of the agent by this much.
const LOCK_OUT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the agent's certificate is compared with the clock.
const VALIDITY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const TOKEN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub fn run(arguments: &Arguments) -> Result<()> {
    logging::text(&arguments.log_level)?;
    if !rustix::process::geteuid().is_root() {
        bail!("running pods needs root: use sudo, or `kontiki server` for a server alone");
    }

    let dir = &arguments.data_dir;
    if dir.join("format").exists() {
        bail!(
            "--data-dir {} is that of a server or an agent: move it to DIR/{SERVER} or DIR/{AGENT}",
            dir.display()
        );
    }

    durable::create_dir(dir).with_context(|| format!("--data-dir {}", dir.display()))?;
    let _lock = local::lock(dir)?;
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        crate::upgrade::service::follow_signals(&shutdown)?;
        let is_first_start = !dir.join(SERVER).join("member").exists();
        let up = Up {
            arguments,
            is_first_start,
            server: Part::new(dir, SERVER)?,
            agent: Part::new(dir, AGENT)?,
        };
        up.supervise(&shutdown).await
    })
}

struct Up<'a> {
    arguments: &'a Arguments,
    /// The server has no data yet.
    is_first_start: bool,
    server: Part,
    agent: Part,
}

impl Up<'_> {
    async fn supervise(&self, shutdown: &CancellationToken) -> Result<()> {
        let stop_server = CancellationToken::new();
        let stop_agent = CancellationToken::new();
        let server_ended = CancellationToken::new();
        let agent_ended = CancellationToken::new();
        let ending = async |work: Result<()>, ended: &CancellationToken| {
            ended.cancel();
            work.inspect_err(|_| shutdown.cancel())
        };
        let server = async { ending(self.keep_server(&stop_server).await, &server_ended).await };
        let agent = async { ending(self.keep_agent(&stop_agent).await, &agent_ended).await };

        let stopping = async {
            shutdown.cancelled().await;
            // Normally the agent stops last, so that the node is silent as briefly as possible. At
            // a shutdown of the machine it stops its pods, and needs the server to say so.
            let mut order = [(&stop_server, &server_ended), (&stop_agent, &agent_ended)];
            if is_shutting_down().await {
                order.reverse();
            }
            for (stop, ended) in order {
                stop.cancel();
                ended.cancelled().await;
            }
        };

        let (server, agent, ..) = tokio::join!(
            server,
            agent,
            stopping,
            shutdown.run_until_cancelled(self.notify()),
            shutdown.run_until_cancelled(self.announce_arrival()),
        );
        server.and(agent)
    }

    async fn notify(&self) {
        self.agent.reached(State::Ready).await;
        if self.server.reached(State::Waiting).await == State::Waiting {
            State::Waiting.send();
        }
        self.server.reached(State::Ready).await;
        State::Ready.send();
    }

    /// Fails only if the server never starts.
    async fn keep_server(&self, stop: &CancellationToken) -> Result<()> {
        loop {
            match self
                .server
                .run(
                    &self.arguments.server,
                    self.arguments.token.as_deref(),
                    stop,
                )
                .await?
            {
                None => return Ok(()),
                Some(_) if self.server.state() == State::Removed => {
                    tracing::warn!("this machine is no longer a server, and goes on as a node");
                    return Ok(());
                }
                Some(status) if self.server.state() == State::Starting => {
                    bail!("the server did not start ({status}), for the reason above")
                }
                Some(status) => self.server.pause_after(status, stop).await,
            }
        }
    }

    /// Fails only if the agent does not start on a new machine. Later the cluster depends on the
    /// server, and the cause may pass: after a restore, the Node's name is taken until it becomes
    /// NotReady, which needs a running server.
    async fn keep_agent(&self, stop: &CancellationToken) -> Result<()> {
        let credentials = self.agent_credentials();

        // With credentials it starts at once, since other servers may be there before this one.
        let mut must_join = !credentials.exists();
        let mut is_checked = must_join;
        loop {
            let token = OptionFuture::from(must_join.then(|| self.token()));
            let Some(token) = stop.run_until_cancelled(token).await else {
                return Ok(());
            };
            let token = token.map(|token| OsString::from(token.reveal()));

            let interrupt = stop.child_token();
            let check = async {
                let is_refused = !is_checked && self.is_locked_out(&credentials).await;
                is_checked = true;
                if !is_refused {
                    self.await_invalid_certificate(&credentials, must_join)
                        .await;
                }

                tracing::warn!(
                    "the cluster does not accept the node agent's certificate: joining again"
                );
                interrupt.cancel();
                std::future::pending().await
            };
            let exit = tokio::select! {
                exit = self.agent.run(&self.arguments.agent, token.as_deref(), &interrupt) => exit?,
                never = check => never,
            };

            match exit {
                None if stop.is_cancelled() => return Ok(()),
                Some(status) if self.agent.state() > State::Starting => {
                    self.agent.pause_after(status, stop).await;
                    must_join = are_credentials_out_of_date(&credentials).await;
                    // The agent exits when its Node is deleted. To join again at once would undo
                    // that.
                    let check = tokio::time::timeout(
                        LOCK_OUT_CHECK_TIMEOUT,
                        self.is_locked_out(&credentials),
                    );
                    if is_checked && !must_join && check.await.unwrap_or(false) {
                        tracing::warn!(
                            "this machine is no longer a node: restart `kontiki up` to make it one again"
                        );
                        return Ok(());
                    }
                }
                Some(status) if must_join && self.is_first_start => {
                    bail!("the node agent did not start ({status}), for the reason above")
                }
                Some(status) if must_join => self.agent.pause_after(status, stop).await,
                // Its certificate is revoked, or may have expired.
                None | Some(_) => (must_join, is_checked) = (true, true),
            }
        }
    }

    /// Waits until a step of the clock has made the agent's certificate invalid. The agent cannot
    /// renew such a one, and the token of its start has expired.
    async fn await_invalid_certificate(&self, credentials: &Path, has_token: bool) {
        let started = Instant::now();
        let read = || std::fs::read(credentials).ok();
        let at_start = read();

        loop {
            tokio::time::sleep(VALIDITY_CHECK_INTERVAL).await;

            // A join has to wait until the Node is no longer Ready.
            let is_joining = has_token && started.elapsed() < TOKEN_LIFETIME && read() == at_start;
            if !is_joining
                && are_credentials_out_of_date(credentials).await
                && self.is_locked_out(credentials).await
            {
                return;
            }
        }
    }

    /// Waits for the server, and creates a token there.
    async fn token(&self) -> JoinToken {
        self.server.reached(State::Ready).await;
        let issue = async || {
            let config = self.local_access(self.admin_kubeconfig()).await?;
            let authority = token::authority(&config)?;
            let client = retries::client(config)?;
            token::issue(
                &client,
                authority,
                Role::Agent,
                Some(TOKEN_LIFETIME),
                "kontiki up",
            )
            .await
        };

        let mut is_logged = false;
        loop {
            match issue().await {
                Ok(token) => return token,
                Err(error) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::warn!(
                        "cannot create a token for the node agent yet, retrying: {error:#}"
                    );
                }
                Err(_) => {}
            }
            tokio::time::sleep(TOKEN_RETRY_INTERVAL).await;
        }
    }

    /// Whether the server, once it is ready, answers the administrator but not the agent.
    async fn is_locked_out(&self, credentials: &Path) -> bool {
        self.server.reached(State::Ready).await;
        let answers = async |file: PathBuf| -> Result<()> {
            retries::client(self.local_access(file).await?)?
                .list_core_api_versions()
                .await?;
            Ok(())
        };
        answers(credentials.to_owned()).await.is_err()
            && answers(self.admin_kubeconfig()).await.is_ok()
    }

    fn agent_credentials(&self) -> PathBuf {
        let dir = self.arguments.data_dir.join(AGENT);
        dir.join(kontiki_admin::layout::CREDENTIALS)
    }

    fn admin_kubeconfig(&self) -> PathBuf {
        let own = || self.arguments.data_dir.join(SERVER).join(local::KUBECONFIG);
        self.arguments.kubeconfig.clone().unwrap_or_else(own)
    }

    /// The file's address may be a load balancer's, or one that the machine no longer has.
    async fn local_access(&self, file: PathBuf) -> Result<kube::Config> {
        let mut config = kubeconfig::load(Some(&file)).await?;
        config.cluster_url = self.arguments.local_url.parse()?;
        config.tls_server_name = Some(kontiki_auth::pki::API_SERVER_NAME.to_owned());
        Ok(config)
    }
}
