//! `kontiki bench failover`: how the user's own cluster gets through a fault that the user causes.
//!
//! The cluster may be in use. So the [`clients`] keep to a few keys of their own, and neither
//! compact nor grant leases. [`findings`] judges what they saw, with the checker of `verify`.
//! [`application`] polls a URL beside them. [`summary`] tells the result.

mod application;
mod clients;
mod findings;
mod members;
mod summary;

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use http::Uri;
use kontiki_encodings::duration;
use kontiki_etcd_client::locate::{Choice, Store};
use tokio::process::Command;
use tokio::time::{interval_at, sleep};

use self::clients::Clients;
use self::findings::{Findings, Observations, Step};
use crate::access::Access;
use crate::report::{self, Outcome, Report};
use crate::servers::Server;
use crate::signals::Signals;
use crate::{Program, runtime, timeline};

/// When the two commands run, in fifths of the duration.
const FAULT_AT: u32 = 1;
const HEAL_AT: u32 = 3;
const SECOND: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    #[command(flatten)]
    store: Choice,
    /// Length of the run. Ctrl-C ends it early, with a result.
    #[arg(long, default_value = "60s", value_parser = duration::parse)]
    duration: Duration,
    /// Shell command to run after a fifth of the duration. KONTIKI_LEADER holds the leader's name.
    #[arg(long, value_name = "COMMAND")]
    fault: Option<String>,
    /// Shell command to run after three fifths, also after Ctrl-C, with the same KONTIKI_LEADER.
    #[arg(long, value_name = "COMMAND", requires = "fault")]
    heal: Option<String>,
    /// Also poll this application. A status from 400 on, or no answer in three seconds, is a
    /// failure.
    #[arg(long, value_parser = application::url)]
    url: Option<Uri>,
    /// Fail if writes, reads, events or the application have a longer gap.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    max_gap: Option<Duration>,
    #[command(flatten)]
    reporting: report::Flags,
    #[command(flatten)]
    access: Access,
}

pub(crate) fn run(arguments: &Arguments, program: Program) -> Result<()> {
    ensure!(
        arguments.duration >= SECOND,
        "--duration must be at least 1s"
    );

    // Before the user pulls a plug for nothing.
    let report = Report::begin(&arguments.reporting, "failover", program.version)?;
    report.expect_figures(&summary::possible_figures(arguments.url.is_some()))?;

    let (server, observations) = runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let finding = arguments.store.require(&arguments.access, program.stores);
        let store = signals.interrupt(finding).await?;
        let server = signals.interrupt(Server::at("A", &store)).await?;

        let server = [server.description().clone()];
        report.introduce();
        report.describe(&server);
        anyhow::Ok((
            server,
            observe(arguments, &report, store, &mut signals).await?,
        ))
    })?;

    let findings = Findings::of(observations, arguments.max_gap);
    if report.is_text() {
        print!("\n{}", findings.text());
    }
    report.finish(Outcome {
        servers: &server,
        figures: findings.figures(&server[0].name),
        failures: findings.failures.clone(),
        sections: timeline::sections(&[findings.chart()]),
        details: &findings,
    })
}

async fn observe(
    arguments: &Arguments,
    report: &Report<'_>,
    store: Store,
    signals: &mut Signals,
) -> Result<Observations> {
    let finding = members::find(&store.endpoints, &store.access);
    let members = signals.interrupt(finding).await?;
    let mut clients = signals
        .interrupt(Clients::start(members, store.access, arguments.url.clone()))
        .await?;
    report.say(clients.introduction());

    let mut script = Script {
        arguments,
        report,
        clients: &clients,
        victim: None,
        has_healed: false,
        steps: Vec::new(),
    };
    let running = async {
        tokio::select! {
            () = script.play() => Ok(()),
            () = show(report, &clients) => unreachable!("it goes on until it is dropped"),
        }
    };
    // A signal only ends the run.
    if signals.interrupt(running).await.is_err() {
        let healing = async {
            script.heal().await;
            Ok(())
        };
        let _ = signals.interrupt(healing).await;
    }
    let steps = script.steps;

    // After a further signal, the findings say what is unknown.
    let _ = signals.interrupt(clients.settle()).await;
    if let Err(error) = signals.interrupt(clients.clean_up()).await {
        eprintln!("warning: {error:#}");
    }
    Ok(Observations {
        steps,
        ..clients.stop()
    })
}

async fn show(report: &Report<'_>, clients: &Clients) {
    let mut seconds = interval_at(tokio::time::Instant::now() + SECOND, SECOND);
    loop {
        seconds.tick().await;
        report.say(clients.live_line());
    }
}

/// The user's commands.
struct Script<'a> {
    arguments: &'a Arguments,
    report: &'a Report<'a>,
    clients: &'a Clients,
    /// The leader when the fault began.
    victim: Option<String>,
    has_healed: bool,
    steps: Vec<Step>,
}

impl Script<'_> {
    async fn play(&mut self) {
        let fifth = self.arguments.duration / 5;
        if let Some(fault) = &self.arguments.fault {
            sleep((FAULT_AT * fifth).saturating_sub(self.clients.now())).await;
            self.victim = Some(self.clients.leader().unwrap_or_default());
            self.run("fault", fault).await;

            sleep((HEAL_AT * fifth).saturating_sub(self.clients.now())).await;
            self.heal().await;
        }
        sleep(self.arguments.duration.saturating_sub(self.clients.now())).await;
    }

    /// Does nothing before the fault, or a second time.
    async fn heal(&mut self) {
        if let Some(heal) = &self.arguments.heal
            && self.victim.is_some()
            && !self.has_healed
        {
            self.run("heal", heal).await;
            self.has_healed = true;
        }
    }

    async fn run(&mut self, name: &'static str, line: &str) {
        self.report.say(format_args!("{name}: {line}"));
        let mut command = Command::new("sh");
        command
            .args(["-c", line])
            .env("KONTIKI_LEADER", self.victim.as_deref().unwrap_or_default());
        // Standard output may be JSON.
        command
            .stdin(Stdio::inherit())
            .stdout(std::io::stderr())
            .kill_on_drop(true);

        let at_s = self.clients.now().as_secs_f64();
        let error = match command.status().await {
            Ok(status) => (!status.success()).then(|| status.to_string()),
            Err(error) => Some(error.to_string()),
        };
        self.steps.push(Step { name, at_s, error });
    }
}
