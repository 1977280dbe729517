//! Judges what was measured between a cluster's machines, and names the remedies. Pure.

use std::time::Duration;

use kontiki_auth::limits::TOKEN_CLOCK_SKEW_S;
use kontiki_node_agent::check::{Finding, Severity};
use kontiki_rules::text::escaped;

use super::machines::Measured;
use super::probe::{Path, Probed};
use crate::commands::inspect::status::note::Note;
use crate::commands::inspect::status::silence::Silence;
use crate::commands::inspect::status::stall::DISK_WAIT_MAX;
use crate::commands::inspect::status::survey::SurveyedMember;

/// HTTP's dates have whole seconds, and servers cache them for one.
const CLOCK_SKEW_MAX_S: u64 = 2;
/// Every write waits for one. Even a spinning disk takes less.
const FSYNC_MAX: Duration = Duration::from_millis(50);
const SET_CLOCK: &str = "Run on both: timedatectl set-ntp true";

pub struct Verdict {
    pub subject: &'static str,
    pub findings: Vec<Finding>,
    /// What to say if there are none.
    pub summary: String,
}

/// Leaves out the subjects of which nothing was measured.
pub fn judge(measured: &Measured) -> Vec<Verdict> {
    let Measured {
        machines,
        members,
        nodes_error,
    } = measured;
    let nodes = nodes_error.iter().map(|why| {
        Err(warning(format!(
            "nodes were not tested: {why}. Run: kontiki status"
        )))
    });

    let verdicts = [
        verdict("path MTU", machines.iter().map(path).chain(nodes)),
        verdict("clock skew", machines.iter().filter_map(clock)),
        verdict("fsync", members.iter().filter_map(fsync)),
    ];
    verdicts.into_iter().flatten().collect()
}

pub fn untested(why: &anyhow::Error) -> Verdict {
    Verdict {
        subject: "cluster",
        findings: vec![warning(format!("it was not tested: {why:#}"))],
        summary: String::new(),
    }
}

/// The entry of one machine in the summary, or its problem.
type Outcome = Result<String, Finding>;

fn verdict(subject: &'static str, outcomes: impl Iterator<Item = Outcome>) -> Option<Verdict> {
    let mut passed = Vec::new();
    let mut findings = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(entry) => passed.push(entry),
            Err(finding) => findings.push(finding),
        }
    }

    let summary = format!("ok: {}", escaped(&passed.join(", ")));
    (!passed.is_empty() || !findings.is_empty()).then_some(Verdict {
        subject,
        findings,
        summary,
    })
}

fn path(Probed { name, path }: &Probed) -> Outcome {
    match path {
        Path::Open { .. } => Ok(name.clone()),
        Path::Closed(why) => Err(warning(format!(
            "{name} was not tested: {why}. Run `kontiki check` there"
        ))),
        Path::BlackHole { passing_bytes } => Err(error(format!(
            "packets of {passing_bytes} bytes reach {name}, but larger ones are lost. Correct the MTU of the \
             network between them, or run on both: ip link set DEVICE mtu {passing_bytes}"
        ))),
    }
}

fn clock(Probed { name, path }: &Probed) -> Option<Outcome> {
    let Path::Open { ahead_s } = path else {
        return None;
    };
    Some(match ahead_s {
        Ok(ahead_s) => skew(name, *ahead_s),
        Err(why) => Err(unread_clock(name, &why.root_cause().to_string())),
    })
}

fn skew(name: &str, ahead_s: i64) -> Outcome {
    let skew_s = ahead_s.unsigned_abs();
    if skew_s <= CLOCK_SKEW_MAX_S {
        return Ok(name.to_owned());
    }

    let direction = if ahead_s > 0 { "ahead of" } else { "behind" };
    let text = format!("the clock of {name} is {skew_s} s {direction} this one. {SET_CLOCK}");
    Err(if skew_s > TOKEN_CLOCK_SKEW_S {
        error(text)
    } else {
        warning(text)
    })
}

fn unread_clock(name: &str, why: &str) -> Finding {
    if Silence::of_failure(why) == Silence::Clock {
        error(format!(
            "the clock of {name} or this one may be wrong: {why}. {SET_CLOCK}"
        ))
    } else {
        warning(format!(
            "{name} was not tested: {why}. Run `kontiki check` there"
        ))
    }
}

/// The servers time the fsyncs of their logs. One of this command's own would hang with the disk.
fn fsync(asked: &SurveyedMember) -> Option<Outcome> {
    let name = &asked.member.name;
    let overview = asked.overview()?;
    if overview.disk_wait > DISK_WAIT_MAX {
        return Some(Err(error(format!(
            "the disk of {name} has hung for {:.0?}. Read `dmesg` there",
            overview.disk_wait
        ))));
    }

    let mean = Note::of(overview).fsync?;
    if mean > FSYNC_MAX {
        return Some(Err(warning(format!(
            "an fsync takes {mean:.0?} on {name}. Give its server a faster disk, or one of its own"
        ))));
    }
    Some(Ok(format!("{name} {:.1} ms", mean.as_secs_f64() * 1e3)))
}

fn warning(text: String) -> Finding {
    Finding {
        severity: Severity::Warning,
        text: escaped(&text).to_string(),
    }
}

fn error(text: String) -> Finding {
    Finding {
        severity: Severity::Error,
        ..warning(text)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_store::cluster::join::ListedMember;
    use kontiki_store::ids::MemberId;
    use kontiki_store::member::Overview;

    use super::*;
    use crate::commands::inspect::status::survey::Answer;

    fn said(outcome: Outcome) -> String {
        outcome.unwrap_or_else(|finding| finding.to_string())
    }

    #[test]
    fn skew_is_an_error_once_it_breaks_tokens() {
        assert_eq!(said(skew("a", -2)), "a");
        assert!(said(skew("a", 3)).starts_with("warning: the clock of a is 3 s ahead"));
        assert!(said(skew("a", -61)).starts_with("error: the clock of a is 61 s behind"));
    }

    #[test]
    fn a_slow_disk_is_a_warning_and_a_hung_one_an_error() {
        let disk = |mean_ms, wait_s| {
            let overview = Overview {
                disk_wait: Duration::from_secs(wait_s),
                note: serde_json::json!({"fsync": Duration::from_millis(mean_ms)}),
                ..Overview::default()
            };
            let asked = SurveyedMember {
                member: ListedMember {
                    id: MemberId(1),
                    name: "a".to_owned(),
                    peer_urls: Vec::new(),
                },
                answer: Answer::Overview(Box::new(overview)),
                stall: None,
                round_trip: Duration::ZERO,
            };
            said(fsync(&asked).unwrap())
        };

        assert_eq!(disk(2, 0), "a 2.0 ms");
        assert!(disk(80, 0).starts_with("warning: an fsync takes 80ms on a"));
        assert!(disk(2, 9).starts_with("error: the disk of a has hung for 9s"));
    }
}
