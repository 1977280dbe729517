//! Counts what a campaign has not compared. A fault that only makes a race more frequent would
//! otherwise pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The share of stories, in percent, whose end one race may change.
const RACE_PERCENT_MAX: usize = 2;
/// The share of steps, in percent, that may follow a competition between pods.
const UNCOMPARED_PERCENT_MAX: usize = 8;
/// In a shorter campaign, chance decides the shares.
const STORIES_MIN: usize = 200;

/// What the comparison of one story has left out.
#[derive(Default)]
pub(super) struct Excused {
    /// The races that have changed the end of a step.
    pub races: BTreeSet<&'static str>,
    pub uncompared_steps: usize,
}

#[derive(Default)]
pub(super) struct Tally {
    stories: usize,
    steps: usize,
    uncompared_steps: usize,
    stories_by_race: BTreeMap<&'static str, usize>,
}

impl Tally {
    pub(super) fn add(&mut self, steps: usize, excused: Excused) {
        self.stories += 1;
        self.steps += steps;
        self.uncompared_steps += excused.uncompared_steps;
        for race in excused.races {
            *self.stories_by_race.entry(race).or_default() += 1;
        }
    }

    /// Names what was left out too often.
    pub(super) fn excesses(&self) -> Vec<String> {
        let stories = self.stories.max(STORIES_MIN);
        let frequent = self
            .stories_by_race
            .iter()
            .filter(|(_, count)| **count * 100 > stories * RACE_PERCENT_MAX);
        let mut excesses: Vec<String> = frequent
            .map(|(race, _)| {
                format!("{race} has changed more than {RACE_PERCENT_MAX} % of the stories")
            })
            .collect();

        if self.stories >= STORIES_MIN
            && self.uncompared_steps * 100 > self.steps * UNCOMPARED_PERCENT_MAX
        {
            excesses.push(format!(
                "more than {UNCOMPARED_PERCENT_MAX} % of the steps were not compared"
            ));
        }
        excesses
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (race, count) in &self.stories_by_race {
            writeln!(f, "{race}: {count} of {} stories", self.stories)?;
        }
        write!(
            f,
            "not compared, since pods competed for room: {} of {} steps",
            self.uncompared_steps, self.steps
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tallies 1,000 stories of ten steps, of which `count` have this excuse.
    fn campaign(count: usize, excused: impl Fn() -> Excused) -> Vec<String> {
        let mut tally = Tally::default();
        (0..count).for_each(|_| tally.add(10, excused()));
        (count..1000).for_each(|_| tally.add(10, Excused::default()));
        tally.excesses()
    }

    #[test]
    fn a_frequent_race_fails_the_campaign() {
        let raced = || Excused {
            races: ["fullest node"].into(),
            uncompared_steps: 0,
        };

        assert!(campaign(20, raced).is_empty());
        assert_eq!(
            campaign(21, raced),
            ["fullest node has changed more than 2 % of the stories"]
        );
    }

    #[test]
    fn too_many_uncompared_steps_fail_the_campaign() {
        let unseen = || Excused {
            uncompared_steps: 10,
            ..Excused::default()
        };

        assert!(campaign(80, unseen).is_empty());
        assert_eq!(
            campaign(81, unseen),
            ["more than 8 % of the steps were not compared"]
        );
    }
}
