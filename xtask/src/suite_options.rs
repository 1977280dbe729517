//! The flags that mean the same for all suites.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;

use crate::process::Failure;

pub const PROGRAM: &str = "--program";
pub const SEED: &str = "--seed";
pub const MINUTES: &str = "--minutes";

#[derive(Debug, Default, PartialEq)]
pub struct Options {
    /// The program to test, instead of a build of this tree.
    pub program: Option<String>,
    /// The first seed, from which the others follow.
    pub seed: Option<u64>,
    pub minutes: Option<u64>,
    /// All other arguments, which the suite reads itself.
    pub own: Vec<String>,
}

impl Options {
    pub fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().map(String::as_str);
        while let Some(argument) = arguments.next() {
            let (flag, attached) = match argument.split_once('=') {
                Some((flag, value)) => (flag, Some(value)),
                None => (argument, None),
            };
            let mut value = || {
                let value = attached.or_else(|| arguments.next());
                value.ok_or_else(|| Failure::new(format!("{flag} needs a value")))
            };

            match flag {
                PROGRAM => options.program = Some(value()?.to_owned()),
                SEED => options.seed = Some(number(flag, value()?)?),
                MINUTES => options.minutes = Some(number(flag, value()?)?.max(1)),
                _ => options.own.push(argument.to_owned()),
            }
        }
        Ok(options)
    }

    /// The absolute path of `--program`, which must exist.
    pub fn program_file(&self) -> Result<Option<PathBuf>, Failure> {
        let Some(program) = &self.program else {
            return Ok(None);
        };

        let file = std::fs::metadata(program).and_then(|_| std::path::absolute(program));
        file.map(Some)
            .map_err(|error| Failure::new(format!("{PROGRAM} {program}: {error}")))
    }

    /// The variable from which randomised tests take their first seed.
    pub fn seed_variable(&self) -> Option<(&'static str, String)> {
        self.seed.map(|seed| ("KONTIKI_SEED", seed.to_string()))
    }

    /// Fails if the suite has got an argument of its own, for suites that have none.
    pub fn refuse_own(&self) -> Result<(), Failure> {
        match self.own.first() {
            Some(argument) => Err(Failure::new(format!("unknown argument {argument:?}"))),
            None => Ok(()),
        }
    }
}

/// A random seed that is short enough to type, and that every suite accepts.
pub fn fresh_seed() -> u64 {
    RandomState::new().hash_one(()) % (1 << 24)
}

fn number(flag: &str, text: &str) -> Result<u64, Failure> {
    text.parse()
        .map_err(|_| Failure::new(format!("{flag} takes a whole number, not {text:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words;

    #[test]
    fn the_common_flags_are_taken_out_wherever_they_stand() {
        let arguments = words("--count=3 --seed 7 job --program=a=b --seeds 1..2 --minutes 5");

        let expected = Options {
            program: Some("a=b".to_owned()),
            seed: Some(7),
            minutes: Some(5),
            own: words("--count=3 job --seeds 1..2"),
        };
        assert_eq!(Options::parse(&arguments).unwrap(), expected);
    }

    #[test]
    fn a_bad_value_names_its_flag() {
        let error = |line| Options::parse(&words(line)).unwrap_err().to_string();

        assert_eq!(error("--seed x"), "--seed takes a whole number, not \"x\"");
        assert_eq!(error("--program"), "--program needs a value");
    }
}
