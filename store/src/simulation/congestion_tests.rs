//! Stories of links that are slow for a while.

use std::time::Duration;

use super::faults::both_ways;
use super::stories::{MOMENT, assert_ends_well, tell};
use super::time::sleep;
use super::timeline::note;

const QUEUE: Duration = Duration::from_millis(250);
const VERDICT: &str = "the link to the leader is congested";
const RECOVERY: &str = "the followers are near again";

#[test]
fn a_verdict_of_congestion_lapses_while_the_other_links_are_as_slow() {
    let timeline = tell::<3>(async |cluster, [leader, follower, other]| {
        let term = cluster.term();
        let to_leader = both_ways(&follower, &leader);
        let to_other = both_ways(&follower, &other);

        // The other follower keeps its leader throughout, so no election comes of it.
        cluster.switch.delay_exactly(&to_leader, QUEUE);
        sleep(3 * MOMENT).await;
        cluster.switch.delay_exactly(&to_other, QUEUE);
        sleep(3 * MOMENT).await;

        note(RECOVERY);
        cluster.switch.delay_exactly(&to_other, Duration::ZERO);
        sleep(3 * MOMENT).await;
        cluster.term() == term
    });

    assert_ends_well(&timeline);
    let lines = timeline.lines.join("\n");
    // Only a verdict that has lapsed is logged again.
    let (before, after) = lines.split_once(RECOVERY).unwrap();
    assert!(
        before.contains(VERDICT) && after.contains(VERDICT),
        "{lines}"
    );
}
