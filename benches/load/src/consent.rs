//! Asks before the benchmark loads a cluster that it has found by itself.
//!
//! A variable in a profile, or the server on this machine, may be production. Scripts have no
//! terminal, and are not asked.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, Result, ensure};
use kontiki_etcd_client::locate::{Choice, Source, Store};
use tokio::sync::oneshot;

pub(crate) fn is_named(choice: &Choice) -> bool {
    let Choice {
        endpoints,
        data_dir,
        cluster,
    } = choice;
    endpoints.is_some() || data_dir.is_some() || cluster.is_some()
}

/// Fails unless the user agrees, or there is no terminal to ask on.
pub(crate) async fn ask(store: &Store) -> Result<()> {
    // The question goes to standard error, because standard output may be JSON.
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }

    let endpoints = store.endpoints.join(",");
    let place = match &store.source {
        Source::Found(place) => place.clone(),
        Source::Environment => format!("the store at {endpoints}, which ETCDCTL_ENDPOINTS names"),
        Source::Flag | Source::DefaultPort => format!("the store at {endpoints}"),
    };
    eprint!(
        "This puts load on {place}.\n\
         It writes below bench/, and other clients will slow down.\n\
         Continue? [y/N] "
    );

    let answer = read_line().await.context("cannot read the answer")?;
    ensure!(
        matches!(&*answer.trim().to_lowercase(), "y" | "yes"),
        "cancelled: nothing was written; --yes skips the question"
    );
    Ok(())
}

/// Reads on a thread that nobody waits for, so that Ctrl-C ends the command without an answer.
async fn read_line() -> Result<String> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let _ = sender.send(io::stdin().read_line(&mut line).map(|_| line));
    });
    Ok(receiver.await??)
}
