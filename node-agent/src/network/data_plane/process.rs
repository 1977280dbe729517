//! The life of a data plane: it follows its agent, waits for a successor, and drains.

#![allow(clippy::disallowed_methods)]

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;

use tokio::net::UnixStream;
use tokio::time::sleep;

use super::channel::{Channel, Done, Frame, Order};
use super::jobs::Jobs;
use super::staleness::Staleness;
use super::succession::Handover;
use crate::limits::DATA_PLANE_CHECK_INTERVAL;
use crate::runtime;

/// The process that an agent starts with [`AgentConfig::data_plane_arguments`].
///
/// [`AgentConfig::data_plane_arguments`]: crate::config::AgentConfig::data_plane_arguments
#[derive(Debug)]
pub struct DataPlane {
    agent: OwnedFd,
}

impl DataPlane {
    /// Closes all descriptors but the standard streams, so the program must call it first.
    pub fn detach() -> io::Result<Self> {
        let agent = runtime::detach(c"kontiki-data")?;
        Ok(Self { agent })
    }

    /// Serves until another data plane has taken over, and the last connection has ended.
    pub fn run(self) -> io::Result<()> {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        // The runtime has a thread for each core.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;

        let served = runtime.block_on(async {
            let agent = UnixStream::from_std(self.agent.into())?;
            Box::pin(serve(Channel::new(agent))).await
        });
        // A lookup on a blocking thread may take long.
        runtime.shutdown_background();
        served
    }
}

/// What a data plane has once it has taken over.
struct Charge {
    handover: Handover,
    staleness: Staleness,
}

/// Runs the whole life of a data plane. An error ends it at once, and its agent starts another.
pub(super) async fn serve(mut agent: Channel) -> io::Result<()> {
    let Order::Start(settings) = agent.receive().await?.message else {
        return Err(io::Error::other("the first order has no settings"));
    };
    let mut jobs = Jobs::new(settings)?;
    let mut charge = None;

    let Err(end) = follow(&mut agent, &mut jobs, &mut charge).await;
    let has_agent_gone = matches!(
        end.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    if !has_agent_gone {
        return Err(end);
    }

    // A data plane that has not taken over leaves the ports to its predecessor.
    if let Some(charge) = charge {
        await_successor(charge, &mut jobs).await;
    }
    jobs.drain().await;
    Ok(())
}

/// Carries out the agent's orders until an error occurs. Sets `charge` once it has taken over.
async fn follow(
    agent: &mut Channel,
    jobs: &mut Jobs,
    charge: &mut Option<Charge>,
) -> io::Result<Infallible> {
    // An agent that ends halfway through a batch must not leave half of it in force.
    let mut batch = Vec::new();
    loop {
        let frame = match charge {
            Some(charge) => await_order(agent, jobs, &mut charge.staleness).await?,
            None => agent.receive().await?,
        };

        match &frame.message {
            Order::Commit => {
                commit(std::mem::take(&mut batch), jobs).await?;
                // The answer must also prove that the threads run which serve the ports.
                tokio::spawn(async {}).await?;
                agent.send(&Done, None).await?;
            }
            Order::TakeOver(run_dir) => {
                *charge = Some(Charge {
                    handover: Handover::offer(run_dir)?,
                    staleness: Staleness::new(run_dir, &jobs.settings.bridge),
                });
                agent.send(&Done, None).await?;
            }
            Order::Start(_) | Order::Object(..) | Order::Serve(..) | Order::Close(_) => {
                batch.push(frame);
            }
        }
    }
}

/// Receives the next order. Meanwhile the agent may hang, or be cut off from the servers.
async fn await_order(
    agent: &mut Channel,
    jobs: &mut Jobs,
    staleness: &mut Staleness,
) -> io::Result<Frame<Order>> {
    let frame = tokio::select! {
        biased;
        frame = agent.receive() => frame?,
        never = staleness.watch(jobs) => match never {},
    };

    staleness.note_order(jobs).await;
    Ok(frame)
}

/// Carries out a batch. Its objects come first, and take effect before a port is served.
async fn commit(batch: Vec<Frame<Order>>, jobs: &mut Jobs) -> io::Result<()> {
    for frame in batch {
        match frame.message {
            Order::Object(group, name, json) => jobs.mirror.set(group, name, json.as_deref()),
            Order::Serve(port, job) => {
                jobs.mirror.publish();
                jobs.serve(port, job, frame.descriptor).await?;
            }
            Order::Close(port) => jobs.close(&port).await,
            Order::Start(_) | Order::Commit | Order::TakeOver(_) => {
                return Err(io::Error::other("an order is out of place"));
            }
        }
    }
    jobs.mirror.publish();
    Ok(())
}

/// Goes on serving, and lends the sockets to each agent that asks, until it is replaced.
async fn await_successor(charge: Charge, jobs: &mut Jobs) {
    let Charge {
        mut handover,
        mut staleness,
    } = charge;
    handover.note_agent_has_gone();

    loop {
        let mut agent = tokio::select! {
            Some(agent) = handover.accept() => agent,
            () = await_replacement(&handover) => break,
            never = staleness.watch(jobs) => match never {},
        };

        jobs.set_lent(true).await;
        if Handover::lend(&mut agent, jobs.sockets()).await.is_ok() {
            tokio::select! {
                () = agent.closed() => {}
                never = staleness.watch(jobs) => match never {},
            }
        }

        handover.note_agent_has_gone();
        if handover.is_replaced() {
            break;
        }
        jobs.set_lent(false).await;
    }
    staleness.retire();
}

async fn await_replacement(handover: &Handover) {
    while !handover.is_replaced() {
        sleep(DATA_PLANE_CHECK_INTERVAL).await;
    }
}
