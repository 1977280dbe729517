//! `cargo xtask suite` lists the suites, and `cargo xtask suite NAME` runs one.
//!
//! A suite is a long check beside the two tiers of tests. [`table`] describes each of them, and is
//! all that this command, `release-check` and `tests/README.md` know about them.

mod listing;
mod need;
mod script;
mod table;

use std::process::Command;

use self::need::Need;
use self::script::Script;
pub use self::table::{CLIENT_TESTS, SUITES};
use crate::process::{Failure, own_program, run};
use crate::setup;
use crate::suite_options::{MINUTES, Options, PROGRAM, SEED};
use crate::test::Selection;

pub struct Suite {
    pub name: &'static str,
    /// What a pass shows, as a sentence in Markdown.
    pub shows: &'static str,
    /// What xtask cannot install.
    needs: &'static [Need],
    /// What xtask installs before the suite starts.
    installs: Option<setup::Needs>,
    pub length: Length,
    /// Whether `--program` applies.
    pub takes_program: bool,
    /// Whether `--seed` applies.
    pub takes_seed: bool,
    /// The suite's own arguments that each run gets.
    arguments: &'static [&'static str],
    steps: &'static [Step],
    pub release: Release,
    /// Git pathspecs of the files on which the verdict depends.
    pub sources: &'static [&'static str],
}

/// How many minutes a suite takes on two cores, once everything is built.
#[derive(Clone, Copy)]
pub enum Length {
    Unknown,
    Measured(u64),
    /// The suite runs for `--minutes`, which has these defaults alone and in `release-check`.
    Chosen {
        usual: u64,
        release: u64,
    },
}

/// How `release-check` runs a suite.
#[derive(Clone, Copy)]
pub enum Release {
    /// It adds these of the suite's own arguments.
    With(&'static [&'static str]),
    /// It runs it as a part of the suite `test`.
    WithinTest,
}

enum Step {
    Script(Script),
    /// The tests whose titles contain one of these filters.
    Tests(&'static [&'static str]),
    /// A command of xtask, whose randomised tests take their seed from the environment.
    Xtask(&'static [&'static str]),
    /// A function that reads the suite's own arguments.
    Function(fn(&Options) -> Result<(), Failure>),
    /// A function that has no arguments.
    Plain(fn() -> Result<(), Failure>),
}

/// `cargo xtask suite [NAME [--program FILE] [--seed N] [--minutes M] [ARGUMENT…]]`
pub fn command(arguments: &[String]) -> Result<(), Failure> {
    let named = arguments.split_first();
    let Some((name, rest)) = named.filter(|(name, _)| !["-h", "--help"].contains(&name.as_str()))
    else {
        print!("{}", listing::for_terminal());
        return Ok(());
    };

    let suite = find(name)?;
    let options = suite.options(rest)?;
    suite.prepare()?;
    suite.steps.iter().try_for_each(|step| step.run(&options))
}

pub fn find(name: &str) -> Result<&'static Suite, Failure> {
    let found = SUITES.iter().find(|suite| suite.name == name);
    found.ok_or_else(|| {
        Failure::new(format!(
            "unknown suite {name:?}; `cargo xtask suite` lists them"
        ))
    })
}

impl Suite {
    /// Reads the arguments after the suite's name, and refuses those that do not apply to it.
    pub fn options(&self, arguments: &[String]) -> Result<Options, Failure> {
        let mut options = Options::parse(arguments)?;

        let given = [
            (PROGRAM, options.program.is_some()),
            (SEED, options.seed.is_some()),
            (MINUTES, options.minutes.is_some()),
        ];
        for (flag, is_given) in given {
            if is_given && !self.flags().contains(&flag) {
                return Err(self.refuse(flag));
            }
        }
        if let Some(argument) = options.own.first()
            && !self.steps.iter().any(Step::has_arguments)
        {
            return Err(self.refuse(argument));
        }

        // A seed without minutes asks for the one round of that seed.
        if let Length::Chosen { usual, .. } = self.length
            && options.seed.is_none()
        {
            options.minutes.get_or_insert(usual);
        }

        let fixed = self.arguments.iter().map(|word| (*word).to_owned());
        options.own.splice(..0, fixed);
        Ok(options)
    }

    /// Checks what the suite needs, and installs what xtask can.
    pub fn prepare(&self) -> Result<(), Failure> {
        if let Some(missing) = need::missing(self.needs, Need::is_met) {
            return Err(Failure::new(format!("{} needs {missing}", self.name)));
        }
        self.installs.map_or(Ok(()), setup::ensure)
    }

    /// The common flags that apply.
    fn flags(&self) -> Vec<&'static str> {
        let mut flags = Vec::new();
        flags.extend(self.takes_program.then_some(PROGRAM));
        flags.extend(self.takes_seed.then_some(SEED));
        flags.extend(matches!(self.length, Length::Chosen { .. }).then_some(MINUTES));
        flags
    }

    fn refuse(&self, argument: &str) -> Failure {
        let hint = match &self.flags()[..] {
            [] => String::new(),
            flags => format!("; it takes {}", flags.join(", ")),
        };
        Failure::new(format!(
            "{argument} does not apply to the suite {}{hint}",
            self.name
        ))
    }
}

impl Step {
    fn has_arguments(&self) -> bool {
        match self {
            Self::Script(script) => script.has_arguments(),
            Self::Function(_) => true,
            Self::Tests(_) | Self::Xtask(_) | Self::Plain(_) => false,
        }
    }

    fn run(&self, options: &Options) -> Result<(), Failure> {
        match self {
            Self::Script(script) => script.run(options),
            Self::Tests(filters) => Selection::matching(filters)?.run().close(),
            Self::Xtask(arguments) => {
                let mut xtask = Command::new(own_program()?);
                run(xtask.args(*arguments).envs(options.seed_variable()))
            }
            Self::Function(function) => function(options),
            Self::Plain(function) => function(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words;

    fn options(name: &str, arguments: &str) -> Result<Options, String> {
        let options = find(name).unwrap().options(&words(arguments));
        options.map_err(|failure| failure.to_string())
    }

    #[test]
    fn what_does_not_apply_is_refused() {
        assert_eq!(
            options("pod-test", "--minutes 3").unwrap_err(),
            "--minutes does not apply to the suite pod-test; it takes --program, --seed"
        );
        assert_eq!(
            options("model-check", "--program=kontiki").unwrap_err(),
            "--program does not apply to the suite model-check"
        );
        assert_eq!(
            options("s3-test", "--large").unwrap_err(),
            "--large does not apply to the suite s3-test; it takes --program"
        );
    }

    #[test]
    fn own_arguments_follow_those_of_the_table() {
        let options = options("conformance-dra", "--program kontiki claims").unwrap();

        assert_eq!(options.own, ["--dra", "claims"]);
    }

    #[test]
    fn a_seed_alone_asks_for_one_round() {
        let minutes = |arguments| options("flood", arguments).unwrap().minutes;

        assert_eq!(minutes(""), Some(60));
        assert_eq!(minutes("--seed 3"), None);
        assert_eq!(minutes("--seed 3 --minutes 5"), Some(5));
    }
}
