//! etcd's flags for `kontiki server`: clap arguments built from the table that `kontiki store`
//! parses itself.

use clap::{Arg, ArgAction, ArgMatches, Command, Error, FromArgMatches};
use kontiki_store::config::flags::{Class, Flag, Group, Kind, TABLE};
use kontiki_store::config::values::{self, Origin, Values};

/// The flags that `--help` shows, and not only `--help-all`.
const COMMON: [&str; 3] = ["name", "data-dir", "log-level"];

/// The etcd flags on the command line.
#[derive(Clone, Debug, Default)]
pub struct Flags(pub Values);

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(accepted().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        for flag in accepted() {
            if let Some(text) = matches.get_one::<String>(flag.name) {
                let set = self.0.set(flag, text, Origin::CommandLine);
                set.map_err(|error| Error::raw(clap::error::ErrorKind::InvalidValue, error))?;
            }
        }
        Ok(())
    }
}

/// Lists the flags without `--version`, which clap provides.
fn accepted() -> impl Iterator<Item = &'static Flag> {
    TABLE.iter().filter(|flag| {
        !matches!(flag.class, Class::Silent | Class::FileOnly) && flag.name != "version"
    })
}

fn argument(flag: &'static Flag) -> Arg {
    let kind = flag.kind;
    let check = move |text: &str| values::check(kind, text).map(|()| text.to_owned());
    let default =
        super::default_text(flag.name).map_or_else(|| flag.effective_default(), str::to_owned);
    let default = if default.is_empty() {
        String::new()
    } else {
        format!(" [default: {default}]")
    };
    let help = if flag.name == "data-dir" {
        "Directory for the store, keys and backups."
    } else {
        flag.help
    };

    let is_common = COMMON.contains(&flag.name);
    let argument = Arg::new(flag.name)
        .long(flag.name)
        .help(format!("{help}{default}"))
        .help_heading((!is_common).then(|| flag.group.title()))
        .hide_short_help(!is_common)
        .hide(flag.group == Group::Hidden)
        .action(ArgAction::Set)
        // As in etcd, the last value of a repeated flag counts.
        .overrides_with(flag.name)
        .value_parser(check)
        .value_name("VALUE");

    match kind {
        // As in Go's `flag`, a boolean takes its value only after `=`.
        Kind::Bool => argument
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        _ => argument.allow_hyphen_values(true),
    }
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::*;

    #[test]
    fn clap_parses_etcds_flags() {
        let command = Flags::augment_args(Command::new("server"));
        let words = [
            "server",
            "--name",
            "a",
            "--pre-vote=false",
            "--unsafe-no-fsync",
            "--quota-backend-bytes",
            "-1",
        ];
        let matches = command.clone().try_get_matches_from(words).unwrap();
        let Flags(values) = Flags::from_arg_matches(&matches).unwrap();
        assert_eq!(values.text("name"), "a");
        assert!(!values.bool("pre-vote") && values.bool("unsafe-no-fsync"));
        assert_eq!(values.signed("quota-backend-bytes"), -1);
        assert!(!values.is_given("data-dir"));

        let refusal = command.try_get_matches_from(["server", "--snapshot-count", "x"]);
        assert!(
            refusal
                .unwrap_err()
                .to_string()
                .contains("invalid value 'x'")
        );
    }
}
