//! Judges a survey: who leads, how many failures the cluster survives, and what needs an operator.
//! Pure.

mod nodes;
mod servers;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_store::maintenance::usage::Usage;
use serde::{Deserialize, Serialize};

pub use self::nodes::NodeRow;
use self::nodes::{degraded, skew, under_pressure, unready};
use self::servers::{
    AUTHORITY_WARNING_S, differing_keys, expiring, overdue_backup, problems_of_member,
    short_of_room_for_snapshot,
};
use super::note::Note;
use super::silence::{Silence, remedy_without_quorum};
use super::survey::{Answer, SurveyedMember, newest};
use crate::version::VERSION;

const JOIN_AGAIN: &str = "run `kontiki reset --server` here, and start with the command of `kontiki token create --role server`";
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
    pub state: MemberState,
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

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    Leader,
    Follower,
    Learner,
    Unstarted,
    Down,
    /// The member runs an older release, which does not say who leads.
    Up,
    /// A later release has reported a state that this one does not know.
    #[serde(untagged)]
    Other(String),
}

impl MemberState {
    pub fn name(&self) -> &str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Unstarted => "unstarted",
            Self::Down => "down",
            Self::Up => "up",
            Self::Other(name) => name,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    pub message: String,
    pub remedy: String,
}

pub fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Problem {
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
        asked
            .iter()
            .map(|one| Self::of(one, asked, committed))
            .collect()
    }

    /// `committed` is the highest commit index that any of the `asked` members has reported.
    fn of(one: &SurveyedMember, asked: &[SurveyedMember], committed: Option<u64>) -> Self {
        let listed = &one.member;
        let overview = one.overview();
        let is_voter = newest(asked).map_or(!listed.name.is_empty(), |newest| {
            newest.voters.contains(&listed.id)
        });
        let is_followed = newest(asked).is_some_and(|newest| newest.leader == Some(listed.id));
        let state = match overview {
            _ if listed.name.is_empty() => MemberState::Unstarted,
            _ if !one.is_up() => MemberState::Down,
            _ if !is_voter => MemberState::Learner,
            _ if is_followed => MemberState::Leader,
            Some(_) => MemberState::Follower,
            None if newest(asked).is_some() => MemberState::Follower,
            None => MemberState::Up,
        };
        let release =
            overview.map_or_else(|| OLDER.to_owned(), |overview| Note::of(overview).release);

        Self {
            name: listed.name.clone(),
            id: listed.id.to_string(),
            peer_urls: listed.peer_urls.clone(),
            state,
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
    }

    pub fn counts_for_quorum(&self) -> bool {
        self.is_voter && self.is_up && !self.is_stalled
    }

    /// An older release does not say who leads. A leader whose new connections fail, as under a
    /// wrong clock, goes on over its old ones.
    fn may_lead_unseen(&self) -> bool {
        let is_alive = matches!(self.silence, Some(Silence::Clock | Silence::Hung));
        self.state == MemberState::Up || (self.is_followed && is_alive)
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
            .find(|member| member.state == MemberState::Leader)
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
        self.add(degraded(&rows));

        // A server that has made the report has compared only the servers.
        self.problems
            .retain(|problem| !problem.message.starts_with(SKEW));
        self.add(skew(&self.members, &rows, installed));
        self.nodes = nodes.is_ok().then_some(rows);
    }

    /// Returns a sentence about the ready nodes whose agents report nothing about their parts.
    pub fn unchecked(&self) -> Option<String> {
        nodes::unchecked(self.nodes.as_deref()?)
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

    pub fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        self.problems.extend(problems);
        self.problems
            .sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.status = self
            .problems
            .first()
            .map_or(Severity::Ok, |worst| worst.severity);
    }
}

#[cfg(test)]
mod tests;
