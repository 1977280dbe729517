//! Rounds as files: what `--save` writes and `--check` reads, and what `--porcupine` converts.
//!
//! A file has all that a verdict and its page are made of. The checkers take their own records for
//! granted, so a file is validated before they see it.

use std::borrow::Cow;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::ValueEnum as _;
use kontiki_history::porcupine;
use kontiki_output::redacted;
use serde::{Deserialize, Serialize};

use super::episode::{Effect, Injected};
use super::faults::Fault;
use super::recording::Recording;
use super::round::{Cluster, Round};
use crate::servers::Description;
use crate::timeline::Leadership;

const FORMAT: &str = "kontiki-history";
/// Raise it with any change that an older program would misread.
const VERSION: u32 = 1;
const HISTORY_PREFIX: &str = "round-";
const PORCUPINE_PREFIX: &str = "porcupine-";
/// No round is nearly as long, and a chart has a line for every two hours.
const TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// What every version of the format begins with.
#[derive(Deserialize)]
struct Header {
    format: Option<String>,
    version: Option<serde_json::Value>,
}

#[derive(Serialize, Deserialize)]
struct File<'a> {
    format: String,
    version: u32,
    server: Server,
    seed: u64,
    setting: String,
    /// From the start of the first round.
    ended_after: Duration,
    cluster: Cluster,
    faults: Vec<SavedFault>,
    leaders: Vec<Period>,
    error: Option<String>,
    history: Cow<'a, Recording>,
}

#[derive(Serialize, Deserialize)]
struct Server {
    name: String,
    version: String,
    build: String,
    endpoints: Vec<String>,
    command: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct SavedFault {
    fault: String,
    of: Period,
    /// A program that ignores this also refuses the faults that can miss.
    #[serde(default)]
    effect: Effect,
}

#[derive(Serialize, Deserialize)]
struct Period {
    member: usize,
    from: Duration,
    until: Duration,
}

/// Where the rounds of a run are written, if anywhere.
pub(super) struct Archive<'a> {
    histories: Option<&'a Path>,
    porcupine: Option<&'a Path>,
    rounds: usize,
}

impl<'a> Archive<'a> {
    /// Fails now for what would otherwise fail after the first round.
    pub(super) fn open(histories: Option<&'a Path>, porcupine: Option<&'a Path>) -> Result<Self> {
        for (dir, prefix) in [(histories, HISTORY_PREFIX), (porcupine, PORCUPINE_PREFIX)] {
            let Some(dir) = dir else { continue };
            fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
            if let Some(earlier) = files_in(dir, prefix)?.first() {
                let earlier = earlier.display();
                bail!("{earlier} is from an earlier run: choose another directory");
            }
        }
        Ok(Self {
            histories,
            porcupine,
            rounds: 0,
        })
    }

    pub(super) fn add(&mut self, round: &Round, ended_after: Duration) -> Result<()> {
        self.rounds += 1;
        let name = |prefix| format!("{prefix}{:06}.json", self.rounds);

        if let Some(dir) = self.histories {
            write(
                &dir.join(name(HISTORY_PREFIX)),
                &File::of(round, ended_after),
            )?;
        }
        if let Some(dir) = self.porcupine {
            let (Recording::Store(history) | Recording::SharedStore(history)) = &round.history
            else {
                bail!("--porcupine converts only the history of a store, not that of an API");
            };
            write(
                &dir.join(name(PORCUPINE_PREFIX)),
                &porcupine::convert(history),
            )?;
        }
        Ok(())
    }
}

fn write(path: &Path, content: &impl Serialize) -> Result<()> {
    let mut json = serde_json::to_vec(content)?;
    json.push(b'\n');
    fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))
}

/// In the order of their names.
fn files_in(dir: &Path, prefix: &str) -> Result<Vec<PathBuf>> {
    let unreadable = || format!("cannot read {}", dir.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(unreadable)? {
        let path = entry.with_context(unreadable)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(prefix) && name.ends_with(".json") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Replaces each directory with the histories in it.
pub(super) fn find(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }

        let found = files_in(path, HISTORY_PREFIX)?;
        ensure!(
            !found.is_empty(),
            "{} has no history ({HISTORY_PREFIX}*.json)",
            path.display()
        );
        files.extend(found);
    }
    Ok(files)
}

/// Returns the round, and how long after the start of its run it ended.
pub(super) fn read(path: &Path) -> Result<(Round, Duration)> {
    let text = fs::read(path).and_then(kontiki_encodings::text::decode);
    let parsed = text
        .map_err(anyhow::Error::from)
        .and_then(|text| parse(&text));
    parsed.with_context(|| format!("cannot check {}", path.display()))
}

fn parse(text: &str) -> Result<(Round, Duration)> {
    ensure!(!text.trim().is_empty(), "the file is empty");
    let header: Header = serde_json::from_str(text).context("it is damaged, or no history")?;
    ensure!(
        header.format.as_deref() == Some(FORMAT),
        "it is no history that --save has written"
    );

    let version = header.version.as_ref().and_then(serde_json::Value::as_u64);
    match version {
        Some(version) if version == u64::from(VERSION) => {}
        Some(version) if version > u64::from(VERSION) => bail!(
            "it has version {version} of the format, and this program reads {VERSION}: use a newer Kontiki"
        ),
        _ => bail!("it is damaged: its version is unknown"),
    }

    let file: File = serde_json::from_str(text).context("it is damaged")?;
    file.validate().context("it is damaged or edited")?;
    let ended_after = file.ended_after;
    Ok((file.into_round()?, ended_after))
}

impl<'a> File<'a> {
    fn of(round: &'a Round, ended_after: Duration) -> Self {
        let fault = |injected: &Injected| SavedFault {
            fault: injected.fault.to_string(),
            of: Period {
                member: injected.member,
                from: injected.from,
                until: injected.until,
            },
            effect: injected.effect,
        };
        let leader = |leadership: &Leadership| Period {
            member: leadership.member,
            from: leadership.from,
            until: leadership.until,
        };
        let public = |text: &str| redacted(text).to_string();

        let server = &round.server;
        Self {
            format: FORMAT.to_owned(),
            version: VERSION,
            server: Server {
                name: server.name.clone(),
                version: server.version.clone(),
                build: server.build.clone(),
                endpoints: server.endpoints.iter().map(|url| public(url)).collect(),
                command: server.command.clone(),
            },
            seed: round.seed,
            setting: round.setting.clone(),
            ended_after,
            cluster: round.cluster.clone(),
            faults: round.faults.iter().map(fault).collect(),
            leaders: round.leaders.iter().map(leader).collect(),
            error: round.error.as_ref().map(|it| public(&format!("{it:#}"))),
            history: Cow::Borrowed(&round.history),
        }
    }

    fn validate(&self) -> Result<()> {
        self.history.validate()?;
        for text in [&self.server.name, &self.setting] {
            ensure!(
                !text.contains(char::is_control),
                "{text:?} has a control character"
            );
        }

        let charted = self.history.charted();
        let operations = charted.operations.iter();
        let periods = self.faults.iter().map(|it| &it.of).chain(&self.leaders);
        let mut spans = operations
            .map(|operation| operation.invoked..operation.completed)
            .chain(periods.map(|period| period.from..period.until))
            .chain(self.cluster.outage().map(|it| it.from..it.until));
        match spans.find(|span| span.start > span.end || span.end > TIME_MAX) {
            Some(span) => bail!("nothing lasts from {:?} to {:?}", span.start, span.end),
            None => Ok(()),
        }
    }

    fn into_round(self) -> Result<Round> {
        let fault = |SavedFault { fault, of, effect }| {
            Ok(Injected {
                fault: Fault::from_str(&fault, false)
                    .map_err(|_| anyhow!("this program does not know the fault {fault:?}"))?,
                member: of.member,
                from: of.from,
                until: of.until,
                effect,
            })
        };
        let leader = |period: Period| Leadership {
            member: period.member,
            from: period.from,
            until: period.until,
        };

        Ok(Round {
            server: Description {
                name: self.server.name,
                version: self.server.version,
                build: self.server.build,
                endpoints: self.server.endpoints,
                command: self.server.command,
                ..Description::default()
            },
            seed: self.seed,
            setting: self.setting,
            history: self.history.into_owned(),
            cluster: self.cluster,
            faults: self.faults.into_iter().map(fault).collect::<Result<_>>()?,
            leaders: self.leaders.into_iter().map(leader).collect(),
            error: self.error.map(anyhow::Error::msg),
        })
    }
}
