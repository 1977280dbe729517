//! Judges a survey: who leads, how many failures the cluster survives, and what needs an operator.
//! Pure.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::quota::{DISARM_BELOW_PERCENT, NEAR_PERCENT};
use kontiki_admin::text::size;
use kontiki_store::maintenance::usage::Usage;
use serde::{Deserialize, Serialize};

use super::note::{Expiry, Note};
use super::silence::{Silence, remedy_without_quorum};
use super::stall::Stall;
use super::survey::{Answer, SurveyedMember, newest};
use crate::version::{VERSION, Version};

/// Entries that a member may be behind. Under load, answers that are milliseconds apart differ by
/// hundreds.
const LAG_MAX: u64 = 10_000;
/// More than a released ballast frees.
const DISK_WARNING_BYTES: u64 = 128 << 20;
/// The free space, relative to what a snapshot needs, below which a server is warned. Growth
/// counts on both sides, so the data can then still grow by a quarter. The alert has the same rule.
const SNAPSHOT_ROOM_PERCENT: u64 = 150;
const JOIN_AGAIN: &str = "run `kontiki reset --server` here, and start with the command of `kontiki token create --role server`";
/// Servers renew their certificates months before.
const CERTIFICATE_WARNING_S: i64 = 30 * DAY_S;
const AUTHORITY_WARNING_S: i64 = 365 * DAY_S;
/// A new server takes its first backup well within this time.
const FIRST_BACKUP_S: i64 = 3600;
const DAY_S: i64 = 24 * 3600;
/// Further ones are only counted.
const NAMES_MAX: usize = 5;
/// Conditions of a Node, and what it is short of.
const PRESSURES: [(&str, &str); 3] = [
    ("DiskPressure", "disk space"),
    ("MemoryPressure", "memory"),
    ("PIDPressure", "process IDs"),
];
/// Shown for a member that has no overview.
const OLDER: &str = "older";
const SKEW: &str = "version skew";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    Warning,
    Critical,
}

/// JSON. Other releases read it from the API, so new fields need defaults.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub status: Severity,
    #[serde(flatten)]
    pub quorum: Quorum,
    pub members: Vec<Member>,
    /// `None` if no API server answers.
    pub nodes: Option<Vec<NodeRow>>,
    pub last_backup: Option<Timestamp>,
    pub certificate_expiry: Option<Timestamp>,
    pub authority_expiry: Option<Timestamp>,
    pub problems: Vec<Problem>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Quorum {
    pub has_quorum: bool,
    pub leader: Option<String>,
    pub voters: usize,
    pub voters_up: usize,
    /// The number of voters that answer, but store no entries.
    #[serde(default)]
    pub voters_stalled: usize,
    /// Further servers that may fail.
    pub survives_failures: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// Empty until it has started.
    pub name: String,
    pub id: String,
    pub peer_urls: Vec<String>,
    /// `leader`, `follower`, `learner`, `unstarted` or `down`; `up` for an older release.
    pub state: String,
    pub is_voter: bool,
    pub is_up: bool,
    /// Whether the member answers, but stores no entries.
    #[serde(default)]
    pub is_stalled: bool,
    /// The others name it as their leader.
    #[serde(skip)]
    pub is_followed: bool,
    /// Why it is not up.
    pub silence: Option<Silence>,
    /// Log entries that it has not applied yet.
    pub lag: Option<u64>,
    /// The member's Raft term.
    pub term: Option<u64>,
    pub release: Option<String>,
    pub data_format: Option<u16>,
    pub database_bytes: Option<u64>,
    pub quota_bytes: Option<u64>,
    pub usage: Option<Usage>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeRow {
    pub name: String,
    pub address: Option<String>,
    pub is_ready: bool,
    /// The conditions among `DiskPressure`, `MemoryPressure` and `PIDPressure` that the node
    /// reports.
    pub pressures: Vec<String>,
    /// `None` for another kubelet than Kontiki's.
    pub release: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    pub message: String,
    pub remedy: String,
}

fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem {
        severity: Severity::Warning,
        message: message.into(),
        remedy: remedy.into(),
    }
}

fn critical(message: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem {
        severity: Severity::Critical,
        ..warning(message, remedy)
    }
}

impl Member {
    pub fn all(asked: &[SurveyedMember]) -> Vec<Self> {
        let committed = asked
            .iter()
            .filter_map(SurveyedMember::overview)
            .map(|overview| overview.committed.0)
            .max();
        let row = |one: &SurveyedMember| {
            let listed = &one.member;
            let overview = one.overview();
            let is_voter = newest(asked).map_or(!listed.name.is_empty(), |newest| {
                newest.voters.contains(&listed.id)
            });
            let is_followed = newest(asked).is_some_and(|newest| newest.leader == Some(listed.id));
            let state = match overview {
                _ if listed.name.is_empty() => "unstarted",
                _ if !one.is_up() => "down",
                _ if !is_voter => "learner",
                _ if is_followed => "leader",
                Some(_) => "follower",
                None if newest(asked).is_some() => "follower",
                None => "up",
            };
            let release =
                overview.map_or_else(|| OLDER.to_owned(), |overview| Note::of(overview).release);

            Self {
                name: listed.name.clone(),
                id: listed.id.to_string(),
                peer_urls: listed.peer_urls.clone(),
                state: state.to_owned(),
                is_voter,
                is_up: one.is_up(),
                is_stalled: one.stall.is_some(),
                is_followed,
                silence: match one.answer {
                    Answer::Silent(silence, _) => Some(silence),
                    Answer::Restored => Some(Silence::Foreign),
                    Answer::Overview(_) | Answer::Older => None,
                },
                lag: overview
                    .zip(committed)
                    .map(|(overview, committed)| committed.saturating_sub(overview.applied.0)),
                term: overview.and_then(|overview| overview.term),
                release: Some(release).filter(|release| one.is_up() && !release.is_empty()),
                data_format: overview.map(|overview| overview.format),
                database_bytes: overview.map(|overview| overview.size_bytes),
                quota_bytes: overview.and_then(|overview| overview.quota_bytes),
                usage: overview.map(|overview| overview.usage.clone()),
            }
        };
        asked.iter().map(row).collect()
    }

    pub fn counts_for_quorum(&self) -> bool {
        self.is_voter && self.is_up && !self.is_stalled
    }

    /// An older release does not say who leads. A leader whose new connections fail, as under a
    /// wrong clock, goes on over its old ones.
    fn may_lead_unseen(&self) -> bool {
        let is_alive = matches!(self.silence, Some(Silence::Clock | Silence::Hung));
        self.state == "up" || (self.is_followed && is_alive)
    }

    fn removal(&self) -> String {
        format!("`kontiki member remove {}`", self.label())
    }

    /// What `kontiki member remove` takes.
    pub fn label(&self) -> &str {
        if self.name.is_empty() {
            &self.id
        } else {
            &self.name
        }
    }
}

impl Quorum {
    pub fn of(members: &[Member]) -> Self {
        let voters = members.iter().filter(|member| member.is_voter).count();
        let voters_up = members
            .iter()
            .filter(|member| member.is_voter && member.is_up)
            .count();
        let working = members
            .iter()
            .filter(|member| member.counts_for_quorum())
            .count();

        let leader = members
            .iter()
            .find(|member| member.state == "leader")
            .map(|member| member.name.clone());
        let may_have_leader = leader.is_some() || members.iter().any(Member::may_lead_unseen);
        let has_quorum = working > voters / 2 && may_have_leader;
        let survives_failures = if has_quorum {
            working - (voters / 2 + 1)
        } else {
            0
        };

        Self {
            has_quorum,
            leader: if has_quorum { leader } else { None },
            voters,
            voters_up,
            voters_stalled: voters_up - working,
            survives_failures,
        }
    }

    pub fn voters_working(&self) -> usize {
        self.voters_up - self.voters_stalled
    }

    /// Whether a majority answers, but too few of it work.
    pub fn is_stalled(&self) -> bool {
        self.voters_up > self.voters / 2 && self.voters_working() <= self.voters / 2
    }

    fn problem(&self, members: &[Member]) -> Option<Problem> {
        let Self {
            voters, voters_up, ..
        } = *self;
        if voters_up <= voters / 2 {
            let message = format!(
                "no quorum: {voters_up} of {voters} servers answer, and writes need {}",
                voters / 2 + 1
            );
            let silent: Vec<_> = members
                .iter()
                .filter(|member| member.is_voter)
                .filter_map(|member| member.silence)
                .collect();
            return Some(critical(message, remedy_without_quorum(&silent, voters)));
        }

        if self.is_stalled() {
            let message = format!(
                "no quorum: {} of {voters} servers store entries, and writes need {}",
                self.voters_working(),
                voters / 2 + 1
            );
            return Some(critical(message, "mend one of the servers below"));
        }

        if !self.has_quorum {
            return Some(critical(
                "the servers have no leader",
                "run `kontiki check` on each: port 2380 must be open, also for large packets",
            ));
        }

        let remedy = "add a third with the command of `kontiki token create --role server`";
        (voters == 2).then(|| {
            warning(
                "the cluster has two servers, so the loss of either stops it",
                remedy,
            )
        })
    }
}

impl Report {
    pub fn new(
        asked: &[SurveyedMember],
        nodes: Result<Vec<Node>, String>,
        local_backup_s: Option<u64>,
        now: Timestamp,
    ) -> Self {
        let mut report = Self::of_servers(asked, local_backup_s, now);
        report.add_nodes(nodes, Some(VERSION));
        report
    }

    pub fn of_servers(
        asked: &[SurveyedMember],
        local_backup_s: Option<u64>,
        now: Timestamp,
    ) -> Self {
        let members = Member::all(asked);
        let quorum = Quorum::of(&members);
        let notes: Vec<Note> = asked
            .iter()
            .filter_map(SurveyedMember::overview)
            .map(Note::of)
            .collect();
        let last_backup = notes
            .iter()
            .filter_map(|note| note.backup.newest_unix_s)
            .chain(local_backup_s)
            .max();
        let last_backup = last_backup.and_then(|unix_s| i64::try_from(unix_s).ok());

        let mut problems = Vec::from_iter(quorum.problem(&members));
        for (member, asked) in members.iter().zip(asked) {
            problems.extend(problems_of_member(member, asked, &quorum, now));
        }
        problems.extend(short_of_room_for_snapshot(&members));
        problems.extend(differing_keys(&notes));
        problems.extend(overdue_backup(&notes, last_backup, now));

        let authority = notes.iter().filter_map(|note| note.authority.clone()).min();
        problems.extend(
            authority
                .iter()
                .filter_map(|it| expiring(it, AUTHORITY_WARNING_S, now, "run `kontiki rotate`")),
        );
        let rotation = notes.iter().find_map(|note| note.rotation.as_ref());
        problems.extend(rotation.map(|it| {
            warning(
                format!("a rotation is unfinished: {it}"),
                "run `kontiki rotate`",
            )
        }));

        let time = |unix_s: i64| Timestamp::from_second(unix_s).ok();
        let certificate = notes
            .iter()
            .filter_map(|note| note.certificate.as_ref())
            .min();
        let mut report = Self {
            status: Severity::Ok,
            quorum,
            members,
            nodes: None,
            last_backup: last_backup.and_then(time),
            certificate_expiry: certificate.and_then(|expiry| time(expiry.unix_s)),
            authority_expiry: authority.and_then(|expiry| time(expiry.unix_s)),
            problems: Vec::new(),
        };
        report.add(problems);
        report
    }

    /// `installed` is the version of a program that the cluster is meant to run.
    pub fn add_nodes(&mut self, nodes: Result<Vec<Node>, String>, installed: Option<&str>) {
        if self.quorum.has_quorum
            && let Err(why) = &nodes
        {
            self.add([critical(
                format!("no API server answers: {why}"),
                "read the servers' logs",
            )]);
        }
        let rows: Vec<_> = nodes.iter().flatten().map(NodeRow::of).collect();

        self.spare_live_machines(&rows);
        self.add(unready(&rows).into_iter().chain(under_pressure(&rows)));

        // A server that has made the report has compared only the servers.
        self.problems
            .retain(|problem| !problem.message.starts_with(SKEW));
        self.add(skew(&self.members, &rows, installed));
        self.nodes = nodes.is_ok().then_some(rows);
    }

    /// A machine whose Node is ready reaches the cluster, even if this one cannot reach it.
    fn spare_live_machines(&mut self, nodes: &[NodeRow]) {
        let live = self.members.iter().filter(|member| {
            member.silence == Some(Silence::Unreachable)
                && nodes
                    .iter()
                    .any(|node| node.is_ready && node.name == member.name)
        });
        for removal in live.map(Member::removal) {
            for problem in &mut self.problems {
                if problem.remedy.contains(&removal) {
                    problem.remedy = Silence::Unreachable.remedy(None);
                }
            }
        }
    }

    /// The others may be fine without the server on this machine.
    pub fn add_own_removal(&mut self) {
        self.add([warning(
            "the server on this machine is no longer a member",
            JOIN_AGAIN,
        )]);
    }

    /// Adds the faults that `kontiki dev` has injected. The usual remedies would act on this
    /// machine's real cluster.
    pub fn add_injected_faults(&mut self, faults: &[String]) {
        if faults.is_empty() {
            return;
        }

        let heal = "run `kontiki dev heal`";
        for problem in &mut self.problems {
            problem.remedy = format!("{heal} first");
        }
        self.add([warning(
            format!("injected faults: {}", faults.join(", ")),
            heal,
        )]);
    }

    fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        self.problems.extend(problems);
        self.problems
            .sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.status = self
            .problems
            .first()
            .map_or(Severity::Ok, |worst| worst.severity);
    }
}

fn stalled(name: &str, stall: Stall) -> Problem {
    match stall {
        Stall::Disk(wait) => warning(
            format!(
                "the disk of server {name} hangs: a write has waited for {} s",
                wait.as_secs()
            ),
            "read `dmesg` there, and mend the disk",
        ),
        Stall::Rollback => warning(
            format!("the disk of server {name} was rolled back, and it has not caught up yet"),
            "it does so by itself once all other servers run; if one is lost, follow the runbook \"A machine was restored or cloned\"",
        ),
        Stall::Link => warning(
            format!("large messages from the leader reach server {name} too slowly, or not at all"),
            "run `kontiki check` there, which tests the path MTU; otherwise check the link's bandwidth",
        ),
        Stall::Replication(wait) => warning(
            format!("server {name} is behind, and has stored no entry within {wait:.0?}"),
            "run `kontiki check` there, which tests its disk and the path MTU; wait if the leader logs that it is sending a snapshot",
        ),
    }
}

fn problems_of_member(
    member: &Member,
    asked: &SurveyedMember,
    quorum: &Quorum,
    now: Timestamp,
) -> Vec<Problem> {
    let name = member.label();
    let urls = member.peer_urls.join(",");
    let remove = member.removal();
    let overview = match &asked.answer {
        _ if member.name.is_empty() => {
            return vec![warning(
                format!("the server at {urls} has not finished joining"),
                format!("start it, or run {remove}"),
            )];
        }
        Answer::Silent(silence, why) => {
            return vec![warning(
                format!("server {name} at {urls} does not answer: {why}"),
                silence.remedy(quorum.has_quorum.then_some(&remove)),
            )];
        }
        Answer::Restored => {
            let message = format!(
                "the cluster was restored on {name} at {urls}, and this server is from before that"
            );
            return vec![critical(
                message,
                format!("{JOIN_AGAIN} on {name}; if the restore was a mistake, stop {name}"),
            )];
        }
        Answer::Older => return Vec::new(),
        Answer::Overview(overview) => overview,
    };

    let note = Note::of(overview);
    let read_log = format!("read the log of {name}");
    let mut problems = Vec::new();
    problems.extend(asked.stall.map(|stall| stalled(name, stall)));
    if quorum.has_quorum && overview.leader.is_none() {
        problems.push(warning(
            format!("server {name} has no contact with the leader"),
            "run `kontiki check` there",
        ));
    } else if let Some(lag) = member.lag.filter(|lag| *lag > LAG_MAX) {
        problems.push(warning(
            format!("server {name} is {lag} entries behind"),
            "check its disk and network",
        ));
    }

    let make_room = "delete objects, or restart the servers with a larger --quota-backend-bytes";
    for alarm in &overview.alarms {
        let remedy = match alarm.as_str() {
            "NOSPACE" => format!(
                "{make_room}; writes go on by themselves below {DISARM_BELOW_PERCENT} % of the quota"
            ),
            // The others would have no quorum without it.
            _ if quorum.voters_working() - usize::from(member.counts_for_quorum())
                <= quorum.voters.saturating_sub(1) / 2 =>
            {
                read_log.clone()
            }
            _ => format!(
                "{read_log}; if it does not repair itself, run {remove} and let it join again"
            ),
        };
        problems.push(critical(
            format!("server {name} has raised the alarm {alarm}"),
            remedy,
        ));
    }

    let percent = overview
        .quota_bytes
        .and_then(|quota| overview.size_bytes.saturating_mul(100).checked_div(quota));
    if let Some(percent) = percent.filter(|percent| *percent >= NEAR_PERCENT) {
        problems.push(warning(
            format!("the database of {name} is at {percent} % of its quota"),
            make_room,
        ));
    }
    if let Some(free) = note
        .disk_free_bytes
        .filter(|free| *free < DISK_WARNING_BYTES)
    {
        problems.push(warning(
            format!("the disk of server {name} has only {} free", size(free)),
            "free disk space there",
        ));
    }

    let put_back = "put the key back; an object that is lost for good can be deleted by name";
    problems.extend(
        note.undecryptable
            .iter()
            .map(|why| critical(format!("server {name} {why}"), put_back)),
    );
    let repair = "`kubectl replace` or `kubectl delete` each; if kube-apiserver has stored them, use `kontiki import`";
    let omitted = |which: &String| warning(format!("on server {name}, {which}"), repair);
    problems.extend(note.malformed.iter().map(omitted));
    let renew = format!("{read_log}, which could not renew it");
    problems.extend(
        note.certificate
            .iter()
            .filter_map(|it| expiring(it, CERTIFICATE_WARNING_S, now, &renew)),
    );
    let retry = format!("run `kontiki backup save` on {name} once the cause is fixed");
    problems.extend(
        note.backup
            .last_error
            .map(|why| warning(format!("a backup of {name} has failed: {why}"), retry)),
    );
    let manifest = |why: &String| warning(format!("{name} cannot apply {why}"), "correct the file");
    problems.extend(note.manifest_errors.iter().map(manifest));
    problems
}

/// A server that falls behind receives the state of whichever leads then, beside its own.
fn short_of_room_for_snapshot(members: &[Member]) -> Vec<Problem> {
    // A single server has nobody to catch up with.
    if members.len() < 2 {
        return Vec::new();
    }

    let usages = members.iter().filter_map(|member| member.usage.as_ref());
    let needed = usages
        .map(|usage| usage.snapshot_needs_bytes)
        .max()
        .unwrap_or(0);
    let wanted = needed.saturating_mul(SNAPSHOT_ROOM_PERCENT) / 100;

    let problem = |member: &Member| {
        let free = member.usage.as_ref()?.disk_free_bytes?;
        let state = if free < needed {
            "has no room to catch up when it is far behind"
        } else {
            "is running out of room to catch up after an outage"
        };

        (free < wanted).then(|| {
            warning(
                format!(
                    "server {} {state}: a snapshot needs {} of its disk, which has {} free",
                    member.label(),
                    size(needed),
                    size(free)
                ),
                format!(
                    "free or add more than {} of disk space there, or delete objects",
                    size(wanted - free)
                ),
            )
        })
    };
    members.iter().filter_map(problem).collect()
}

fn expiring(expiry: &Expiry, warning_s: i64, now: Timestamp, remedy: &str) -> Option<Problem> {
    let left_s = expiry.unix_s - now.as_second();
    if left_s <= 0 {
        return Some(critical(
            format!("the certificate {} has expired", expiry.file),
            remedy,
        ));
    }

    let message = format!(
        "the certificate {} expires in {} days",
        expiry.file,
        left_s / DAY_S
    );
    (left_s < warning_s).then(|| warning(message, remedy))
}

fn differing_keys(notes: &[Note]) -> Option<Problem> {
    let mut digests = notes.iter().filter_map(|note| note.encryption.as_ref());
    let first = digests.next()?;
    let remedy = "restart them with the same file, unless you are in the middle of changing it";
    digests
        .any(|other| other != first)
        .then(|| warning("the servers differ in --encryption-provider-config", remedy))
}

/// Without a schedule, backups are somebody else's job.
fn overdue_backup(notes: &[Note], last_s: Option<i64>, now: Timestamp) -> Option<Problem> {
    let interval_s = notes
        .iter()
        .filter_map(|note| i64::try_from(note.backup.interval_s?).ok())
        .min()?;
    let started_s = notes.iter().map(|note| note.started_unix_s).min()?;

    let due_s = last_s
        .map_or(0, |last| last.saturating_add(interval_s.saturating_mul(2)))
        .max(started_s + FIRST_BACKUP_S);
    (now.as_second() > due_s).then(|| {
        warning(
            "the scheduled backups are overdue",
            "run `kontiki backup save`",
        )
    })
}

fn unready(nodes: &[NodeRow]) -> Option<Problem> {
    let names = listed(
        nodes
            .iter()
            .filter(|node| !node.is_ready)
            .map(|node| node.name.as_str()),
    )?;
    let remedy = "start the machine, or run `kontiki check` there; if it is lost, run `kubectl delete node NAME`";
    Some(warning(
        format!("nodes that are not ready: {names}"),
        remedy,
    ))
}

fn under_pressure(nodes: &[NodeRow]) -> impl Iterator<Item = Problem> {
    PRESSURES.into_iter().filter_map(|(condition, resource)| {
        // The other conditions of a silent node are stale.
        let short = nodes
            .iter()
            .filter(|node| node.is_ready && node.pressures.iter().any(|it| it == condition));
        let names = listed(short.map(|node| node.name.as_str()))?;
        Some(warning(
            format!("nodes that evict pods for lack of {resource}: {names}"),
            format!("free {resource} there"),
        ))
    })
}

fn skew(members: &[Member], nodes: &[NodeRow], installed: Option<&str>) -> Option<Problem> {
    let servers = members
        .iter()
        .filter_map(|member| Some((&member.name, member.release.as_ref()?)));
    let mut all: Vec<_> = servers
        .chain(
            nodes
                .iter()
                .filter_map(|node| Some((&node.name, node.release.as_ref()?))),
        )
        .collect();

    // This program may have been installed, but not started yet. Commits have no order, so it also
    // wins among builds of the same release, by coming last.
    let releases = all.iter().map(|(_, release)| release.as_str());
    let newest = releases.chain(installed).max_by_key(|release| {
        let version = Version::parse(release);
        (version.release, version.commit.is_some())
    })?;

    let wanted = Version::parse(newest);
    all.retain(|(_, release)| !Version::parse(release).matches(&wanted));
    let are_older = all
        .iter()
        .all(|(_, release)| Version::parse(release).release < wanted.release);

    all.sort();
    all.dedup_by_key(|(name, _)| *name);
    let names = listed(all.iter().map(|(name, _)| name.as_str()))?;
    let message = if are_older {
        format!("{SKEW}: a release before {newest} runs on {names}")
    } else {
        format!("{SKEW}: a build other than {newest} runs on {names}")
    };
    Some(warning(
        message,
        "install the new release there and restart it, one machine at a time",
    ))
}

/// `None` for none.
fn listed<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let (shown, further) = names.split_at(names.len().min(NAMES_MAX));
    let further = if further.is_empty() {
        String::new()
    } else {
        format!(" and {} more", further.len())
    };
    (!shown.is_empty()).then(|| format!("{}{further}", shown.join(", ")))
}

impl NodeRow {
    pub fn of(node: &Node) -> Self {
        let status = node.status.as_ref();
        let mut addresses = status
            .and_then(|status| status.addresses.as_ref())
            .into_iter()
            .flatten();
        let conditions = status
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        let holds = |name: &str| {
            conditions
                .iter()
                .any(|it| it.type_ == name && it.status == "True")
        };
        let runtime = status
            .and_then(|status| status.node_info.as_ref())
            .map(|info| &info.container_runtime_version);

        Self {
            name: node.metadata.name.clone().unwrap_or_default(),
            address: addresses
                .find(|address| address.type_ == "InternalIP")
                .map(|address| address.address.clone()),
            is_ready: holds("Ready"),
            pressures: PRESSURES
                .iter()
                .filter(|(name, _)| holds(name))
                .map(|(name, _)| (*name).to_owned())
                .collect(),
            release: runtime
                .and_then(|runtime| runtime.strip_prefix(kontiki_rules::kubelet::AGENT_RUNTIME))
                .map(str::to_owned),
        }
    }
}

#[cfg(test)]
mod tests;
