//! Gives a development cluster its web view, and carries out the faults that are asked for there.

use anyhow::{Context, Result};
use kontiki_admin::{etcd, kubeconfig};
use kontiki_web::View;
use kontiki_web::drill::{Action, Drill, Fault, Server, State};
use rustix::process::Signal;
use tokio::sync::{mpsc, watch};

use super::child::Child;
use super::layout::Layout;
use super::ready::say;

/// Further clicks are dropped.
const FAULTS_WAITING_MAX: usize = 16;

/// The cluster's end of the drill.
pub struct Controls {
    pub faults: mpsc::Receiver<Fault>,
    processes: watch::Sender<Vec<(String, State)>>,
}

pub async fn bind(layout: &Layout, port: u16) -> Result<(View, Controls)> {
    let config = kubeconfig::load(Some(&layout.kubeconfig())).await?;
    let server = |server: &super::layout::Server| {
        let mut own = config.clone();
        own.cluster_url = server.api_url().parse()?;
        // The drill has to see each failure, and moves on to the next server itself.
        own.default_retry = false;
        let api = own.try_into().context("invalid kubeconfig")?;
        anyhow::Ok(Server {
            name: server.name.clone(),
            api,
            store_url: server.client_url(),
        })
    };
    let servers = layout.servers.iter().map(server).collect::<Result<_>>()?;

    let files = layout.store_files();
    let (asked, faults) = mpsc::channel(FAULTS_WAITING_MAX);
    let processes = watch::Sender::default();

    let store = etcd::Access::default().with_certificate(files.authority, files.client);
    let drill = Drill::new(servers, store, asked, processes.subscribe());
    let view = View::bind(port, config, Some(drill)).await?;
    Ok((view, Controls { faults, processes }))
}

impl Controls {
    pub fn publish(&self, children: &[Child]) {
        let state = |child: &Child| match (child.has_exited(), child.is_paused()) {
            (true, _) => State::Down,
            (false, true) => State::Paused,
            (false, false) => State::Running,
        };
        self.processes.send_replace(
            children
                .iter()
                .map(|child| (child.name().to_owned(), state(child)))
                .collect(),
        );
    }
}

pub async fn carry_out(Fault { process, action }: Fault, children: &mut [Child]) {
    let Some(child) = children.iter_mut().find(|child| child.name() == process) else {
        return;
    };
    match action {
        Action::Kill => child.signal(Signal::KILL),
        Action::Pause => child.signal(Signal::STOP),
        Action::Resume => child.signal(Signal::CONT),
        Action::Restart => match child.restart().await {
            Ok(()) => say(format_args!(
                "{process} runs again, with pid {}",
                child.pid()
            )),
            Err(error) => say(format_args!("{error:#}")),
        },
    }
}
