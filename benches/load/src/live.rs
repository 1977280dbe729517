//! `kontiki bench failover`: how the user's own cluster gets through a fault that the user causes.
//!
//! The cluster may be in use. So the [`clients`] keep to a few keys of their own, and neither
//! compact nor grant leases. [`findings`] judges what they saw, with the checker of `verify`.
//! [`application`] polls a URL beside them.

mod application;
mod clients;
mod findings;
mod members;

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::Uri;
use kontiki_encodings::duration;
use tokio::process::Command;
use tokio::time::{interval_at, sleep};

use self::clients::Clients;
use self::findings::{Findings, Observations, Step};
use crate::access::Access;
use crate::{
    DEFAULT_ENDPOINT, LocalStore, Output, Signals, endpoints_from_environment, runtime, timeline,
};

/// When the two commands run, in fifths of the duration.
const FAULT_AT: u32 = 1;
const HEAL_AT: u32 = 3;
const SECOND: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Comma-separated client URLs; other members that can be reached are added [default:
    /// ETCDCTL_ENDPOINTS, or else the server on this machine].
    #[arg(long, value_name = "URLS")]
    endpoints: Option<String>,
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
    /// Write an HTML page with the timeline to this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Output format. With json, the live lines go to standard error.
    #[arg(short = 'o', long, default_value = "table")]
    output: Output,
    #[command(flatten)]
    access: Access,
}

pub(crate) fn run(arguments: &Arguments, local: LocalStore) -> Result<()> {
    ensure!(
        arguments.duration >= SECOND,
        "--duration must be at least 1s"
    );

    let access = arguments.access.clone();
    let (endpoints, access) = match arguments
        .endpoints
        .clone()
        .or_else(endpoints_from_environment)
    {
        Some(endpoints) => (endpoints, access),
        None => local(access.clone()).unwrap_or_else(|error| {
            eprintln!("trying {DEFAULT_ENDPOINT}: {error:#}");
            (DEFAULT_ENDPOINT.to_owned(), access)
        }),
    };
    if let Some(dir) = &arguments.report {
        // Before the user pulls a plug for nothing.
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }

    let observations = runtime()?.block_on(observe(arguments, &endpoints, access))?;
    let findings = Findings::of(observations, arguments.max_gap);
    match arguments.output {
        Output::Table => print!("\n{}", findings.text()),
        Output::Json => println!("{}", serde_json::to_string_pretty(&findings)?),
    }
    if let Some(dir) = &arguments.report {
        let written = timeline::write(dir, "failover", &[findings.chart()]);
        written.with_context(|| format!("cannot write to {}", dir.display()))?;
        eprintln!("{}", dir.join(timeline::FILE).display());
    }

    ensure!(
        findings.failures.is_empty(),
        "{}",
        findings.failures.join("; ")
    );
    Ok(())
}

async fn observe(arguments: &Arguments, endpoints: &str, access: Access) -> Result<Observations> {
    let mut signals = Signals::listen()?;
    let members = signals.interrupt(members::find(endpoints, &access)).await?;
    let mut clients = signals
        .interrupt(Clients::start(members, access, arguments.url.clone()))
        .await?;
    arguments.say(&clients.introduction());

    let mut script = Script {
        arguments,
        clients: &clients,
        victim: None,
        has_healed: false,
        steps: Vec::new(),
    };
    let running = async {
        tokio::select! {
            () = script.play() => Ok(()),
            () = arguments.show(&clients) => unreachable!("it goes on until it is dropped"),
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

impl Arguments {
    fn say(&self, line: &str) {
        match self.output {
            Output::Table => println!("{line}"),
            Output::Json => eprintln!("{line}"),
        }
    }

    async fn show(&self, clients: &Clients) {
        let mut seconds = interval_at(tokio::time::Instant::now() + SECOND, SECOND);
        loop {
            seconds.tick().await;
            self.say(&clients.live_line());
        }
    }
}

/// The user's commands.
struct Script<'a> {
    arguments: &'a Arguments,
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
        self.arguments.say(&format!("{name}: {line}"));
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
