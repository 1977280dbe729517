//! Direct tests of failures that seeds have found. A seed replays only on the source that it ran
//! on.

use std::time::Duration;

use super::executor::{self, Process};
use super::{disk, time, timeline};
use crate::io::disk::simulated::SimulatedDisk;
use crate::state::testing::Harness;

#[test]
fn a_write_after_a_failed_flush_ends_the_member_with_the_cause() {
    let writes: [fn(&mut Harness); 2] = [Harness::commit, |harness| harness.compact_physically()];
    for write in writes {
        let member = async move {
            let mut harness = Harness::new();
            let revision = harness.put("key", "value");
            harness.compact(revision).unwrap();
            disk().set(|faults| faults.fails_name_after = Some(0));
            assert!(harness.state.flush().is_err());
            write(&mut harness);
        };

        let story = async {
            Process::new("m1".to_owned(), &SimulatedDisk::default()).spawn(Box::pin(member));
            time::reach(Duration::from_secs(1)).await;
        };

        let (_, timeline) = timeline::record(|| executor::run(0, story));
        assert_eq!(timeline.failure, None, "{:#?}", timeline.lines);
        assert_eq!(
            timeline.counts.get("the state database cannot be written"),
            Some(&1),
            "{:#?}",
            timeline.lines
        );
    }
}
