//! `kontiki bench failover`: how the user's own cluster gets through a fault that the user causes.
//!
//! The cluster may be in use. So the [`clients`] keep their [`load`] to a few keys of their own,
//! and neither compact nor grant leases. [`application`] polls a URL beside them, while the
//! [`script`] runs the user's commands. [`findings`] judges the [`observations`], with the checker
//! of `verify`. [`summary`] and [`page`] tell the result.

mod application;
mod clients;
mod findings;
mod gaps;
mod latency;
mod load;
mod losses;
mod members;
mod observations;
mod page;
mod script;
mod summary;

use std::time::Duration;

use anyhow::{Result, ensure};
use http::Uri;
use kontiki_encodings::duration;
use kontiki_etcd_client::locate::Choice;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use self::clients::Clients;

use self::findings::Findings;
use self::load::Load;
use self::observations::{Ending, Observations};
use self::script::Script;
use crate::access::Access;
use crate::commands::Console;
use crate::report::{self, Outcome, Report};
use crate::servers::Server;
use crate::signals::Signals;
use crate::{Program, consent, runtime};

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
    /// The run fails unless all members then serve again.
    #[arg(long, value_name = "COMMAND", requires = "fault")]
    heal: Option<String>,
    /// Divide the duration into this many rounds, each with its --fault and --heal. A round starts
    /// only if all members serve.
    #[arg(long, value_name = "ROUNDS", default_value_t = 1, requires = "fault", value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
    #[command(flatten)]
    load: Load,
    /// Do not ask before putting more than the default load on a cluster that no flag names. Only a
    /// terminal is asked.
    #[arg(short, long)]
    yes: bool,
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
        arguments.duration >= SECOND * arguments.repeat,
        "--duration must be at least {}s, a second for each round",
        arguments.repeat
    );
    let report = Report::begin(&arguments.reporting, "failover", program.version)?;

    let runtime = runtime()?;
    let observed = runtime.block_on(async {
        let mut signals = Signals::listen()?;
        let (server, clients) = signals
            .interrupt(start(arguments, &report, program))
            .await?;

        let console = Console::open(report.is_text());
        let observations = observe(arguments, clients, &console, &mut signals).await;
        anyhow::Ok((server, observations))
    });
    // A lookup that hangs must not hold up the result.
    runtime.shutdown_background();
    let (server, observations) = observed?;

    let findings = Findings::of(observations, arguments.max_gap);
    if report.is_text() {
        print!("\n{}", findings.text());
    }
    report.finish(Outcome {
        servers: &[server.description().clone()],
        figures: findings.figures(server.name()),
        failures: findings.failures.clone(),
        sections: page::sections(&findings),
        details: &findings,
    })
}

/// Makes all checks before the user pulls a plug for nothing.
async fn start(
    arguments: &Arguments,
    report: &Report<'_>,
    program: Program<'_>,
) -> Result<(Server, Clients)> {
    let mut store = members::locate(&arguments.store, &arguments.access, program).await?;
    if arguments.load.exceeds_default() && !arguments.yes && !consent::is_named(&arguments.store) {
        consent::ask(&store).await?;
    }

    let members = members::find(&store.endpoints, &store.access).await?;
    store.endpoints.retain(|url| !members.silent.contains(url));
    let server = Server::at("A", &store).await?;

    let figures = summary::possible_figures(&members.reached(), arguments.url.is_some());
    report.expect_figures(&figures)?;
    arguments.load.ensure_fits(&members, arguments.duration)?;

    report.introduce();
    report.describe(&[server.description().clone()]);
    let url = arguments.url.clone();
    let clients = Clients::start(members, store.access, arguments.load, url).await?;
    Ok((server, clients))
}

/// Cannot fail, so that nothing comes between a fault and its healing, or the writes and their
/// removal.
async fn observe(
    arguments: &Arguments,
    mut clients: Clients,
    console: &Console,
    signals: &mut Signals,
) -> Observations {
    console.say(clients.introduction());

    let mut script = Script::new(arguments, &clients, console);
    let running = async {
        tokio::select! {
            ending = script.play() => ending,
            () = clients.until_store_is_filling() => Ending::Filling,
            () = show(console, &clients) => unreachable!("it goes on until it is dropped"),
        }
    };
    let ending = Ending::of(signals, running).await;
    let rounds = script.finish().await;
    let ending = match ending {
        Ending::Interrupted if arguments.fault.is_some() && rounds.is_empty() => Ending::Untested,
        ending => ending,
    };

    // After a further signal, the findings say what is unknown.
    let _ = signals.interrupt_anew(clients.settle()).await;
    let leftovers = clients.clean_up().await.err();
    Observations {
        rounds,
        ending,
        leftovers: leftovers.map(|error| format!("{error:#}")),
        ..clients.stop()
    }
}

async fn show(console: &Console, clients: &Clients) {
    let mut seconds = interval_at(Instant::now() + SECOND, SECOND);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        seconds.tick().await;
        console.say(clients.live_line());
    }
}
