//! The configuration file of `up`, `server` and `node-agent`: YAML whose keys are the names of
//! their flags.
//!
//! Its entries become words of the command line before that is parsed. So every flag can be set in
//! the file, and is checked in the same way. The command line and the environment take precedence.

mod entries;

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};
use kontiki_store::config::flags;

use self::entries::Entry;

pub const DEFAULT_FILE: &str = "/etc/kontiki/config.yaml";
const COMMANDS: [&str; 3] = ["up", "server", "node-agent"];
/// Flags that are not settings.
const NOT_KEYS: [&str; 6] = [
    "config",
    "config-file",
    "help",
    "help-all",
    "version",
    "only-remove-pods",
];

/// The flags of the commands that read the file.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Flags {
    /// YAML file whose keys are the names of flags; the command line takes precedence [default:
    /// /etc/kontiki/config.yaml, unless --data-dir is on the command line].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the common flags.
    #[arg(short, long, action = ArgAction::HelpShort)]
    help: Option<bool>,
    /// Print all flags.
    #[arg(long, action = ArgAction::HelpLong)]
    help_all: Option<bool>,
}

/// Adds the file's entries to the `words` of the command line. `program` is built only if there is
/// a file.
pub fn expand(mut words: Vec<OsString>, program: impl Fn() -> Command) -> Result<Vec<OsString>> {
    let Some(name) = COMMANDS
        .into_iter()
        .find(|name| words.get(1).is_some_and(|first| first == name))
    else {
        return Ok(words);
    };

    let line = Line(
        words[2..]
            .iter()
            .map(|word| word.to_string_lossy().into_owned())
            .collect::<Vec<_>>(),
    );
    // Help and version must work even if the file is broken.
    if line
        .0
        .iter()
        .any(|word| ["-h", "--help", "--help-all", "-V", "--version"].contains(&word.as_str()))
    {
        return Ok(words);
    }

    let default =
        Some(DEFAULT_FILE).filter(|file| !line.has("data-dir") && Path::new(file).exists());
    let etcds = line
        .value("config-file")
        .map(str::to_owned)
        .or(std::env::var("ETCD_CONFIG_FILE").ok());
    let etcds = etcds.filter(|file| name == "server" && !file.is_empty());
    let files = [
        (line.value("config").or(default), Dialect::Own),
        (etcds.as_deref(), Dialect::Etcd),
    ];

    let mut line = line.clone();
    for (file, dialect) in files {
        let Some(file) = file else { continue };
        let added = std::fs::read(file).map_err(Into::into).and_then(|text| {
            let reader = Reader {
                program: program(),
                name,
                line: &line,
                dialect,
            };
            reader.words(&text, &mut |warning| {
                eprintln!("kontiki: warning: {file}: {warning}")
            })
        });
        let added = added.with_context(|| format!("the configuration file {file}"))?;
        words.splice(2..2, added.iter().map(OsString::from));
        // So that a file read earlier takes precedence over the next.
        line.0.extend(added);
    }
    Ok(words)
}

/// A flag has refused the value that a file gives it.
#[derive(Debug)]
pub struct InvalidValue(clap::Error);

impl InvalidValue {
    /// Returns the name of the flag, without dashes in front.
    pub fn flag(&self) -> Option<&str> {
        let ContextValue::String(usage) = self.0.get(ContextKind::InvalidArg)? else {
            return None;
        };
        usage.strip_prefix("--")?.split([' ', '=', '[']).next()
    }
}

/// Shows clap's first paragraph. The others advise on the command line.
impl fmt::Display for InvalidValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string();
        let first = text.split("\n\n").next().unwrap_or_default();
        f.write_str(first.trim_start_matches("error: "))
    }
}

impl std::error::Error for InvalidValue {}

/// The words after the subcommand.
#[derive(Clone)]
struct Line(Vec<String>);

impl Line {
    fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|word| {
            word.split('=')
                .next()
                .and_then(|word| word.strip_prefix("--"))
                == Some(flag)
        })
    }

    fn value(&self, flag: &str) -> Option<&str> {
        self.0.iter().enumerate().rev().find_map(|(at, word)| {
            match word.strip_prefix("--")?.strip_prefix(flag)? {
                "" => self.0.get(at + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            }
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Own,
    /// Of `--config-file`. The store reads etcd's keys, and warns of unknown ones.
    Etcd,
}

struct Reader<'a> {
    program: Command,
    name: &'a str,
    line: &'a Line,
    dialect: Dialect,
}

impl Reader<'_> {
    fn words(&self, text: &[u8], warn: &mut dyn FnMut(String)) -> Result<Vec<String>> {
        let is_wanted = |key: &str| {
            self.dialect == Dialect::Own
                || (flags::find(key).is_none() && self.find(self.name, key).is_some())
        };

        let mut words = Vec::new();
        for (key, entry) in entries::read(text, &is_wanted)? {
            match self.find(self.name, &key) {
                Some(flag) if self.is_overridden(flag) || self.has_value_instead(&key) => {}
                Some(flag) => words.extend(words_of(flag, &key, entry)?),
                None if self.find("up", &key).is_some() => {
                    warn(format!("{key} has no effect on `kontiki {}`", self.name));
                }
                None => bail!("unknown key {key:?}{}", self.advice(&key)),
            }
        }

        // Parsed alone, so that a wrong value is blamed on the file.
        let alone = ["kontiki", self.name]
            .into_iter()
            .chain(words.iter().map(String::as_str));
        match self.program.clone().try_get_matches_from(alone) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidValue | ErrorKind::ValueValidation
                ) =>
            {
                Err(InvalidValue(error).into())
            }
            _ => Ok(words),
        }
    }

    fn find(&self, command: &str, key: &str) -> Option<&Arg> {
        if NOT_KEYS.contains(&key) {
            return None;
        }
        let mut all = self.program.find_subcommand(command)?.get_arguments();
        all.find(|flag| names(flag).any(|name| name == key))
    }

    fn is_overridden(&self, flag: &Arg) -> bool {
        let etcds = if self.name == "node-agent" {
            None
        } else {
            flag.get_long().and_then(flags::find)
        };
        let variable = flag
            .get_env()
            .map(ToOwned::to_owned)
            .or(etcds.map(|flag| flag.environment().into()));
        let is_in_environment = variable
            .and_then(std::env::var_os)
            .is_some_and(|value| !value.is_empty());
        is_in_environment || names(flag).any(|name| self.line.has(name))
    }

    /// Whether the key names a file, and the user has given its content, as with `token-file` and
    /// `--token`. The command would otherwise prefer the file.
    fn has_value_instead(&self, key: &str) -> bool {
        key.strip_suffix("-file")
            .and_then(|value| self.find(self.name, value))
            .is_some_and(|flag| self.is_overridden(flag))
    }

    fn advice(&self, key: &str) -> String {
        let plain = |text: &str| text.to_lowercase().replace(['-', '_'], "");
        let all = self
            .program
            .find_subcommand("up")
            .into_iter()
            .flat_map(Command::get_arguments)
            .flat_map(names);
        match all
            .filter(|name| !NOT_KEYS.contains(name))
            .find(|name| plain(name) == plain(key))
        {
            Some(name) => format!(": write {name}"),
            None => format!(
                ": the keys are the flags of `kontiki {} --help-all`, without dashes in front",
                self.name
            ),
        }
    }
}

fn names(flag: &Arg) -> impl Iterator<Item = &str> {
    flag.get_long()
        .into_iter()
        .chain(flag.get_all_aliases().into_iter().flatten())
}

fn words_of(flag: &Arg, key: &str, entry: Entry) -> Result<Vec<String>> {
    let word = |value: &str| format!("--{key}={value}");
    let is_etcds = |kind| flags::find(key).is_some_and(|flag| flag.kind == kind);
    let is_list = flag.get_value_delimiter().is_some()
        || is_etcds(flags::Kind::List)
        || is_etcds(flags::Kind::Urls);
    Ok(match (flag.get_action(), entry) {
        (_, Entry::Absent) => Vec::new(),
        (ArgAction::SetTrue, Entry::Switch(is_on, _)) => {
            Vec::from_iter(is_on.then(|| format!("--{key}")))
        }
        (ArgAction::SetTrue, _) => bail!("{key} must be true or false"),
        (_, Entry::Switch(is_on, _)) if is_etcds(flags::Kind::Bool) => {
            vec![word(&is_on.to_string())]
        }
        (_, Entry::Switch(_, text) | Entry::One(text)) => vec![word(&text)],
        (ArgAction::Append, Entry::Many(values)) => {
            values.iter().map(|value| word(value)).collect()
        }
        (_, Entry::Many(values)) if is_list || key.ends_with("-network") => {
            vec![word(&values.join(","))]
        }
        (_, Entry::Many(_)) => bail!("{key} takes one value, not a list or a map"),
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn read(command: &str, dialect: Dialect, text: &str) -> String {
        let (name, line) = command.split_once(' ').unwrap_or((command, ""));
        let line = Line(line.split_whitespace().map(str::to_owned).collect());
        let mut warnings = Vec::new();
        let reader = Reader {
            program: crate::Arguments::command(),
            name,
            line: &line,
            dialect,
        };
        match reader.words(text.as_bytes(), &mut |warning| warnings.push(warning)) {
            Ok(words) => [words, warnings].concat().join(" "),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn keys_become_flags() {
        let text = "\u{feff}---\r\nname: no\r\ntls-san: [a, 10.0.0.1]\r\nno-ingress: yes\r\n\
                    remove-pods-at-exit: false\r\npre-vote: off\r\nnode-labels: {v: 1.10, gpu: yes}\r\n\
                    log-outputs: [stderr, f]\r\naddress:\r\n---\r\n";
        let expected = "--name=no --tls-san=a --tls-san=10.0.0.1 --no-ingress --pre-vote=false --node-labels=gpu=yes \
                        --node-labels=v=1.10 --log-outputs=stderr,f";
        assert_eq!(read("up", Dialect::Own, text), expected);
        assert_eq!(read("up", Dialect::Own, "# nothing\n"), "");
    }

    #[test]
    fn the_command_line_takes_precedence() {
        let text = "max-pods: 3\nsystem-reserved: cpu=1\nbridge: b";
        assert_eq!(
            read(
                "node-agent --max-pods=4 --kube-reserved cpu=2",
                Dialect::Own,
                text
            ),
            "--bridge=b"
        );
    }

    #[test]
    fn a_token_on_the_command_line_replaces_the_token_file() {
        for command in COMMANDS {
            let read = |line| {
                read(
                    &format!("{command} {line}"),
                    Dialect::Own,
                    "token-file: /old",
                )
            };
            assert_eq!(read("--token new"), "", "{command}");
            assert_eq!(read("--join https://a"), "--token-file=/old", "{command}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            (
                "nmae: a",
                "unknown key \"nmae\": the keys are the flags of `kontiki server --help-all`",
            ),
            ("nmae:", "unknown key \"nmae\""),
            (
                "nodeGrace: 4",
                "unknown key \"nodeGrace\": write node-grace",
            ),
            ("config: other.yaml", "unknown key \"config\""),
            ("max-pods: 4", "max-pods has no effect on `kontiki server`"),
            ("node-grace: soon", "invalid value 'soon' for '--node-grace"),
            ("name: [a, b]", "name takes one value"),
            ("name: a\nname: b", "key \"name\" already set"),
            ("tls-san: [[a]]", "tls-san: "),
            ("- a", "expected keys and values"),
        ] {
            let found = read("server", Dialect::Own, text);
            assert!(found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn of_etcds_file_only_the_keys_that_etcd_lacks_are_read() {
        let text =
            "name: a\nnode-grace: 9\nunknown: [[1]]\npeer-transport-security: {allowed-cn: [a]}";
        assert_eq!(read("server", Dialect::Etcd, text), "--node-grace=9");
    }
}
