//! The problems of the servers: their disks, alarms, keys, certificates and backups.

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::quota::{DISARM_BELOW_PERCENT, NEAR_PERCENT};
use kontiki_admin::text::size;

use super::{JOIN_AGAIN, Member, Problem, Quorum, critical, warning};
use crate::commands::inspect::status::note::{Expiry, Note};
use crate::commands::inspect::status::stall::Stall;
use crate::commands::inspect::status::survey::{Answer, SurveyedMember};

/// Entries that a member may be behind. Under load, answers that are milliseconds apart differ by
/// hundreds.
const LAG_MAX: u64 = 10_000;
/// More than a released ballast frees.
const DISK_WARNING_BYTES: u64 = 128 << 20;
/// The free space, relative to what a snapshot needs, below which a server is warned. Growth
/// counts on both sides, so the data can then still grow by a quarter. The alert has the same rule.
const SNAPSHOT_ROOM_PERCENT: u64 = 150;
/// Servers renew their certificates months before.
const CERTIFICATE_WARNING_S: i64 = 30 * DAY_S;
pub(super) const AUTHORITY_WARNING_S: i64 = 365 * DAY_S;
/// A new server takes its first backup well within this time.
const FIRST_BACKUP_S: i64 = 3600;
pub(super) const DAY_S: i64 = 24 * 3600;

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
        Stall::Commit(length) => critical(
            format!(
                "the leader, server {name}, has committed no write for {} s",
                length.as_secs()
            ),
            "run `kontiki check` on each server, which tests its disk; otherwise check the bandwidth between the servers",
        ),
        Stall::Replication(wait) => warning(
            format!("server {name} is behind, and has stored no entry within {wait:.0?}"),
            "run `kontiki check` there, which tests its disk and the path MTU; wait if the leader logs that it is sending a snapshot",
        ),
    }
}

pub(super) fn problems_of_member(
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
pub(super) fn short_of_room_for_snapshot(members: &[Member]) -> Vec<Problem> {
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

pub(super) fn expiring(
    expiry: &Expiry,
    warning_s: i64,
    now: Timestamp,
    remedy: &str,
) -> Option<Problem> {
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

pub(super) fn differing_keys(notes: &[Note]) -> Option<Problem> {
    let mut digests = notes.iter().filter_map(|note| note.encryption.as_ref());
    let first = digests.next()?;
    let remedy = "restart them with the same file, unless you are in the middle of changing it";
    digests
        .any(|other| other != first)
        .then(|| warning("the servers differ in --encryption-provider-config", remedy))
}

/// Without a schedule, backups are somebody else's job.
pub(super) fn overdue_backup(
    notes: &[Note],
    last_s: Option<i64>,
    now: Timestamp,
) -> Option<Problem> {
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
