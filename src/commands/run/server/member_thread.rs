//! The thread of a server's member.

use anyhow::{Context, Result};
use kontiki_admin::net;
use kontiki_store::config::StoreSettings;
use kontiki_store::limits::EMBEDDED_CACHE_BYTES;
use kontiki_store::member::Member;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::commands::run::store;

/// Starts the member on its own thread; returns once it has replayed its log and listens. From then
/// on, the end of the thread cancels `shutdown`.
pub async fn start_store(
    settings: StoreSettings,
    stop: CancellationToken,
    shutdown: CancellationToken,
) -> Result<(Member, std::thread::JoinHandle<()>)> {
    let (started, starting) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("store".into())
        .spawn(move || {
            let run = async {
                match store::Running::start(&settings, EMBEDDED_CACHE_BYTES).await {
                    Ok(running) => {
                        let _ends_the_server = shutdown.drop_guard();
                        // Cannot fail: the receiver waits below.
                        let _ = started.send(Ok(running.member.clone()));
                        running.until(stop).await;
                    }
                    Err(error) => {
                        let _ = started.send(Err(error));
                    }
                }
            };
            match net::current_thread() {
                Ok(runtime) => runtime.block_on(run),
                Err(error) => tracing::error!("{error:#}"),
            }
        })
        .context("cannot start the store's thread")?;

    let member = starting
        .await
        .context("the store's thread ended during startup")??;
    Ok((member, thread))
}

/// Follows whether this member is the leader.
pub fn leads(member: &Member) -> watch::Receiver<bool> {
    let mut leadership = member.leadership();
    let (sender, receiver) = watch::channel(leadership.borrow().is_self);
    tokio::spawn(async move {
        while leadership.changed().await.is_ok() {
            let is_self = leadership.borrow_and_update().is_self;
            sender.send_if_modified(|now| std::mem::replace(now, is_self) != is_self);
        }
    });
    receiver
}
