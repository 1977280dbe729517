//! Plays the stories of `tests/controllers/` in one thread, on a simulated clock, with faults.
//!
//! The event loops of controllers and scheduler are the real ones ([`leader`]), and so are the
//! verbs and admission ([`api`]). [`world`] carries the messages between them, and a seed chooses
//! what goes wrong. `cargo xtask simulate --controllers` runs the campaign.

mod api;
mod clock;
mod failure;
mod faults;
mod invariants;
mod leader;
mod node;
mod planted;
mod races;
mod state;
mod story;
mod tally;
mod trace;
mod watch;
mod world;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;

use self::failure::Failure;
use self::faults::Faults;
use self::planted::Bug;
use self::state::State;
use self::story::Story;
use self::tally::{Excused, Tally};
use self::world::World;
use crate::limits;

/// The environment variable with the arguments of the campaign.
const ARGUMENTS: &str = "KONTIKI_SIMULATE";
/// Longer than faults and the backoffs after them. A progress deadline of ten minutes expires in
/// the middle of a step, and so in the same step with and without faults.
const STEP: Duration = Duration::from_secs(140);
/// Seeds that have found a bug or a race.
const REGRESSIONS: &[u64] = &[
    835_245_210,
    312_684_982,
    312_685_037,
    695_473_690,
    51_195_090,
    51_195_130,
    51_194_350,
    643_239_133,
    643_239_782,
    936_036_971,
    936_037_642,
    936_037_710,
    437_896_160,
    437_896_836,
    437_897_756,
    437_898_020,
    437_898_556,
    467_202_569,
    643_238_674,
    721_460_431,
    721_460_814,
    721_460_777,
    414_834_944,
    414_836_331,
    885_569_456,
    885_569_564,
    958_590_022,
    958_599_251,
    958_604_781,
    958_607_103,
    633_216_258,
    806_110_149,
    806_112_221,
    806_113_665,
    286_186_228,
    262_152_267,
    262_153_048,
    262_153_675,
    647_570_118,
];

#[test]
fn faults_do_not_change_how_a_story_ends() {
    let arguments = std::env::var(ARGUMENTS).unwrap_or_default();
    match *arguments.split_whitespace().collect::<Vec<_>>() {
        [] => {
            let regressions = REGRESSIONS
                .iter()
                .flat_map(|seed| story::generate(*seed..seed + 1));
            explore(
                story::generate(0..20).step_by(3).chain(regressions),
                Duration::MAX,
            );
        }
        ["--seed", seed] => {
            let seed = seed.parse().unwrap();
            let story = story::generate(seed..seed + 1).next();
            let story = story.expect("stories with custom resources are not played");

            let mut timeline = Vec::new();
            let result = check(&story, None, &mut timeline);
            println!("{}", timeline.join("\n"));
            if let Err(failure) = result {
                panic!("{failure}");
            }
        }
        ["--minutes", minutes] => {
            let drawn: u64 = Timestamp::now().subsec_nanosecond().unsigned_abs().into();
            let first = std::env::var("KONTIKI_SEED").map_or(drawn, |seed| seed.parse().unwrap());
            let duration = Duration::from_secs_f64(minutes.parse::<f64>().unwrap() * 60.0);
            let excesses = explore(story::generate(first..u64::MAX), duration).excesses();
            assert!(excesses.is_empty(), "{}", excesses.join("\n"));
        }
        ["--planted"] => Bug::ALL.into_iter().for_each(find),
        _ => panic!("{ARGUMENTS} holds unknown arguments: {arguments}"),
    }
}

#[test]
fn a_seed_replays_exactly() {
    let story = story::generate(0..1).next().unwrap();
    let [first, again] = [(); 2].map(|()| {
        let mut timeline = Vec::new();
        check(&story, None, &mut timeline).unwrap();
        timeline
    });
    assert!(first.len() > 100 && first == again);
}

#[test]
fn a_planted_bug_is_found() {
    find(Bug::RelistKeepsDeletedObjects);
}

fn explore(stories: impl Iterator<Item = Story>, duration: Duration) -> Tally {
    let started = Instant::now();
    let mut played = 0;
    let mut failed = Vec::new();
    let mut tally = Tally::default();
    for story in stories.take_while(|_| started.elapsed() < duration) {
        played += 1;
        match check(&story, None, &mut Vec::new()) {
            Ok(excused) => tally.add(story.steps.len(), excused),
            Err(failure) => {
                println!("seed {} ({}): {failure}", story.seed, story.theme);
                failed.push(story.seed);
            }
        }
    }

    let rate = f64::from(played) / started.elapsed().as_secs_f64();
    println!("{played} stories, four times each; {rate:.1} a second\n{tally}");
    assert!(
        failed.is_empty(),
        "replay with `cargo xtask simulate --controllers --seed N`: {failed:?}"
    );
    tally
}

/// Searches for a story that fails with the bug, and only with it.
fn find(bug: Bug) {
    for story in story::generate(0..500) {
        if let Err(failure) = check(&story, Some(bug), &mut Vec::new())
            && check(&story, None, &mut Vec::new()).is_ok()
        {
            return println!("{bug:?} is found by seed {}: {failure}", story.seed);
        }
    }
    panic!("{bug:?} is not found");
}

/// Plays a story four times.
fn check(story: &Story, bug: Option<Bug>, timeline: &mut Vec<String>) -> Result<Excused, Failure> {
    let mut expected = VecDeque::new();
    let mut world = World::new("without faults", Faults::default(), bug, timeline);
    for step in &story.steps {
        expected.push_back(world.play(step, STEP)?);
    }
    expect_rest(world)?;

    let mut world = World::new("with faults", Faults::draw(story.seed), bug, timeline);
    let mut may_differ = false;
    let mut excused = Excused::default();
    for (index, step) in story.steps.iter().enumerate() {
        may_differ |= state::has_rivals(&world.api);
        let faulty = world.play(step, STEP)?;
        if may_differ {
            excused.uncompared_steps += 1;
            continue;
        }

        let calm = expected.pop_front().unwrap();
        let races = races::compare(&calm, &faulty).map_err(|difference| Failure::OtherEnd {
            step: step.say.clone(),
            difference,
        })?;
        if races.is_empty() {
            continue;
        }
        if State::of(&calm.after)
            .difference(&State::of(&faulty.after))
            .is_some()
        {
            println!("seed {} has another end after {races:?}", story.seed);
            excused.races.extend(races);
        }

        // The remaining steps are compared in full, with what follows from this end. It may differ
        // in what shows only later, such as a deadline.
        expected = world.foresee(&story.steps[index + 1..], STEP)?;
    }
    expect_rest(world)?;

    // A late write may undo a later one, which the controllers then repair. The pods that this
    // replaces differ, so only the invariants are checked.
    let faults = Faults::draw(story.seed).with_late_commits();
    let mut world = World::new("with late commits", faults, bug, timeline);
    for step in &story.steps {
        world.play(step, STEP)?;
    }
    expect_rest(world)?;

    // The user does not wait, so caches lag across steps. Many ends are then correct.
    let mut world = World::new("in a hurry", Faults::draw(!story.seed), bug, timeline);
    world.invariants.is_hurried = true;
    for step in &story.steps {
        let pause = world.faults.pause() * 4;
        world.play(step, pause)?;
    }
    world.run_for(STEP)?;
    expect_rest(world)?;

    Ok(excused)
}

/// Neither a resync nor a new leader may find anything left to do.
fn expect_rest(mut world: World<'_>) -> Result<(), Failure> {
    world.invariants.has_settled = true;
    world.run_for(limits::RESYNC_PERIOD)?;
    world.elect(Duration::ZERO);
    world.run_for(STEP)
}
