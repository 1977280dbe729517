//! Whether the clients have noticed the user's `--fault`. A command that hits the wrong machine
//! succeeds too, and its round would look like a fault that the cluster has survived.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_history::{History, Operation, Outcome};

use super::round::Outage;
use crate::timeline::Leadership;

/// A pause or a latency is a sign from this multiple of the usual one on.
const FACTOR: u32 = 2;
/// Shorter pauses come from the clients' own pace.
const PAUSE_MIN: Duration = Duration::from_millis(300);

pub(super) fn show(outage: &Outage, history: &History, leaders: &[Leadership]) -> bool {
    let is_hit = |from: Duration, until: Duration| from <= outage.until && until >= outage.from;
    let during = |it: &&Operation| is_hit(it.invoked, it.completed);
    let operations = || history.operations.iter();

    let mut later_leaders = leaders.iter().filter(|it| it.until >= outage.from);
    let first = later_leaders.next().map(|it| it.member);
    let has_elected = later_leaders.any(|it| Some(it.member) != first);

    let has_failed = operations()
        .filter(during)
        .any(|it| it.outcome.is_unknown());
    let usual = mean_latency(operations().filter(|it| it.completed < outage.from));
    let has_slowed = mean_latency(operations().filter(during)) > FACTOR * usual;

    // Requests to a member that is down are not even recorded.
    let members: BTreeSet<usize> = operations().map(|it| it.member).collect();
    let has_paused = members.into_iter().any(|member| {
        let is_answer =
            |it: &&Operation| it.member == member && matches!(it.outcome, Outcome::Done(_));
        let mut answers: Vec<Duration> = operations()
            .filter(is_answer)
            .map(|it| it.completed)
            .collect();
        answers.sort_unstable();
        let mut pauses = answers.array_windows();
        pauses
            .any(|&[last, next]| is_hit(last, next) && next - last > PAUSE_MIN.max(FACTOR * usual))
    });

    has_elected || has_failed || has_slowed || has_paused
}

fn mean_latency<'a>(operations: impl Iterator<Item = &'a Operation>) -> Duration {
    let latencies: Vec<Duration> = operations.map(|it| it.completed - it.invoked).collect();
    let sum: Duration = latencies.iter().sum();
    sum.div_f64(latencies.len().max(1) as f64)
}

#[cfg(test)]
mod tests {
    use kontiki_history::{Request, Response};

    use super::*;

    const OUTAGE: Outage = Outage {
        from: Duration::from_secs(1),
        until: Duration::from_secs(2),
        failure: None,
    };

    /// Two members answer a request every 50 ms, for three seconds.
    fn calm() -> History {
        let operation = |step: u64| Operation {
            client: 0,
            member: (step % 2) as usize,
            invoked: Duration::from_millis(25 * step),
            completed: Duration::from_millis(25 * step + 5),
            request: Request::List,
            outcome: Outcome::Done(Response::Compacted),
        };
        History {
            operations: (0..120).map(operation).collect(),
            ..History::default()
        }
    }

    fn led_by(members: &[usize]) -> Vec<Leadership> {
        let term = |member: &usize| Leadership {
            member: *member,
            from: Duration::ZERO,
            until: OUTAGE.until,
        };
        members.iter().map(term).collect()
    }

    #[test]
    fn each_sign_shows_a_fault() {
        let shows = |history: &History| show(&OUTAGE, history, &led_by(&[0]));
        assert!(!shows(&calm()));
        assert!(show(&OUTAGE, &calm(), &led_by(&[0, 1])));

        let mut failed = calm();
        failed.operations[50].outcome = Outcome::Unknown("reset".into());
        assert!(shows(&failed));

        let mut slow = calm();
        for operation in &mut slow.operations[40..80] {
            operation.completed += Duration::from_millis(20);
        }
        assert!(shows(&slow));

        let mut down = calm();
        let is_down = |it: &Operation| it.member == 1 && it.invoked.as_secs() == 1;
        down.operations.retain(|it| !is_down(it));
        assert!(shows(&down));
    }
}
