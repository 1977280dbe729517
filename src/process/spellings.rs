//! Accepts flags as the command lines of etcd and Kubernetes spell them.
//!
//! People copy those command lines, and Go's flag packages allow more than clap does: one dash,
//! underscores, `--switch=false`, repeated flags, hexadecimal numbers and empty values. [`names`]
//! runs before the configuration file is read, so that the command line overrides the file in any
//! spelling. [`values`] runs afterwards, and so covers the file too.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};
use kontiki_encodings::{duration, literal};

/// The subcommands that take flags of Kubernetes. `kontiki store` parses etcd's flags itself.
const COMMANDS: [&str; 4] = ["up", "server", "control", "node-agent"];

/// Kubernetes' flags whose empty value is the same as no flag. An unset variable in a script looks
/// the same, and most of these flags guard the cluster, so an empty value gets a warning.
const OPTIONAL_PATHS: [&str; 10] = [
    "admission-control-config-file",
    "audit-log-path",
    "audit-policy-file",
    "authentication-config",
    "authentication-token-webhook-config-file",
    "authorization-config",
    "encryption-provider-config",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "pod-manifest-path",
];

enum Word<'a> {
    Flag {
        flag: &'a Arg,
        value: Option<String>,
    },
    /// Left to clap, which reports what is wrong with it.
    Other(OsString),
}

/// Rewrites each known flag of the command line as `--name` or `--name=value`.
pub fn names(words: Vec<OsString>, program: &Command) -> Vec<OsString> {
    rewrite(words, program, |parsed| parsed)
}

/// Rewrites the values that clap would refuse, and drops the flags that say nothing.
/// `warn` gets a sentence for each dropped flag that may be a mistake.
pub fn values(
    words: Vec<OsString>,
    program: &Command,
    mut warn: impl FnMut(String),
) -> Vec<OsString> {
    rewrite(words, program, |parsed| {
        without_overridden(parsed)
            .into_iter()
            .filter_map(|word| with_plain_value(word, &mut warn))
            .collect()
    })
}

/// Parses a number of seconds, or a duration of whole seconds such as `1m30s`.
pub fn whole_seconds<T: TryFrom<i64>>(text: &str) -> Result<T, String> {
    const NANOS_PER_SECOND: i64 = 1_000_000_000;

    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_) => {
            let nanos = duration::parse_nanos(text)?;
            if nanos % NANOS_PER_SECOND != 0 {
                return Err("it must be a whole number of seconds".to_owned());
            }
            nanos / NANOS_PER_SECOND
        }
    };
    T::try_from(seconds).map_err(|_| "it is out of range".to_owned())
}

/// Parses a number of seconds, or a duration such as `500ms`.
pub fn seconds(text: &str) -> Result<f64, String> {
    text.parse()
        .or_else(|_| duration::parse(text).map(|duration| duration.as_secs_f64()))
}

fn rewrite<'a>(
    mut words: Vec<OsString>,
    program: &'a Command,
    change: impl FnOnce(Vec<Word<'a>>) -> Vec<Word<'a>>,
) -> Vec<OsString> {
    let name = words.get(1).and_then(|word| word.to_str());
    let name = name.filter(|name| COMMANDS.contains(name));
    let Some(command) = name.and_then(|name| program.find_subcommand(name)) else {
        return words;
    };

    let parsed = parse(words.split_off(2), command);
    words.extend(change(parsed).into_iter().map(print));
    words
}

fn parse(words: Vec<OsString>, command: &Command) -> Vec<Word<'_>> {
    let mut parsed = Vec::new();
    let mut words = words.into_iter().peekable();

    while let Some(word) = words.next() {
        let Some((flag, mut value)) = word.to_str().and_then(|word| find(command, word)) else {
            parsed.push(Word::Other(word));
            continue;
        };

        if value.is_none() && flag.get_action().takes_values() && !flag.is_require_equals_set() {
            let is_value = |next: &OsString| {
                next.to_str().is_some_and(|next| {
                    next == "-" || !next.starts_with('-') || flag.is_allow_hyphen_values_set()
                })
            };
            value = words
                .next_if(is_value)
                .and_then(|next| next.into_string().ok());
        }
        parsed.push(Word::Flag { flag, value });
    }
    parsed
}

/// The flag that `word` names, and the value after its `=`.
fn find<'a>(command: &'a Command, word: &str) -> Option<(&'a Arg, Option<String>)> {
    let word = word.strip_prefix("--").or(word.strip_prefix('-'))?;
    let (name, value) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (word, None),
    };

    let name = name.replace('_', "-");
    let flag = command.get_arguments().find(|flag| {
        let aliases = flag.get_all_aliases().unwrap_or_default();
        flag.get_long() == Some(&name) || aliases.contains(&name.as_str())
    })?;
    Some((flag, value))
}

/// The last value of a repeated flag counts, unless the flag collects a list.
fn without_overridden(words: Vec<Word<'_>>) -> Vec<Word<'_>> {
    let mut kept: Vec<Word<'_>> = Vec::new();
    for word in words {
        if let Word::Flag { flag, .. } = &word
            && matches!(flag.get_action(), ArgAction::Set | ArgAction::SetTrue)
        {
            // A flag without its value stays: the next word is that value, or clap reports it.
            kept.retain(|earlier| match earlier {
                Word::Flag { flag: other, value } if other.get_id() == flag.get_id() => {
                    value.is_none() && other.get_action().takes_values()
                }
                _ => true,
            });
        }
        kept.push(word);
    }
    kept
}

/// Returns `None` if the flag has the same effect as its absence.
fn with_plain_value<'a>(word: Word<'a>, warn: &mut impl FnMut(String)) -> Option<Word<'a>> {
    let Word::Flag {
        flag,
        value: Some(text),
    } = word
    else {
        return Some(word);
    };
    let name = flag.get_long().unwrap_or_default();

    if text.is_empty() && OPTIONAL_PATHS.contains(&name) {
        warn(format!("--{name} is ignored, because its value is empty"));
        return None;
    }

    let value = if matches!(flag.get_action(), ArgAction::SetTrue) {
        match literal::boolean(&text) {
            Some(true) => None,
            Some(false) => return None,
            None => Some(text),
        }
    } else if let Some(delimiter) = flag.get_value_delimiter() {
        let items: Vec<&str> = text
            .split(delimiter)
            .filter(|item| !item.is_empty())
            .collect();
        if items.is_empty() {
            return None;
        }
        Some(items.join(&delimiter.to_string()))
    } else if text.is_empty() && name == "resolv-conf" {
        // A kubelet then gives pods none of the node's resolvers.
        Some("/dev/null".to_owned())
    } else if is_integer(flag) {
        Some(literal::decimal(&text).unwrap_or(text))
    } else {
        Some(text)
    };
    Some(Word::Flag { flag, value })
}

fn is_integer(flag: &Arg) -> bool {
    let integers = [
        TypeId::of::<u8>(),
        TypeId::of::<u16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
        TypeId::of::<i64>(),
    ];
    let parsed = flag.get_value_parser().type_id();
    integers.into_iter().any(|integer| parsed == integer)
}

fn print(word: Word<'_>) -> OsString {
    match word {
        Word::Flag { flag, value } => {
            let name = flag.get_long().unwrap_or_default();
            match value {
                Some(value) => format!("--{name}={value}").into(),
                None => format!("--{name}").into(),
            }
        }
        Word::Other(word) => word,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Arguments;

    struct Respelled {
        line: String,
        warnings: Vec<String>,
    }

    fn respell(line: &str) -> Respelled {
        let program = Arguments::command();
        let words = ["kontiki"].into_iter().chain(line.split(' '));
        let mut warnings = Vec::new();

        let words = names(words.map(OsString::from).collect(), &program);
        let words = values(words, &program, |warning| warnings.push(warning));

        let words: Vec<_> = words[1..]
            .iter()
            .map(|word| word.to_str().unwrap())
            .collect();
        Respelled {
            line: words.join(" "),
            warnings,
        }
    }

    #[test]
    fn gos_spellings_become_claps() {
        let cases = [
            (
                "server -name a_b --audit_log_path -",
                "server --name=a_b --audit-log-path=-",
            ),
            (
                "server --audit-log-compress=T",
                "server --audit-log-compress",
            ),
            (
                "server --audit-log-compress --audit-log-compress=false",
                "server",
            ),
            ("server --audit-policy-file= --disable=", "server"),
            ("up --max-pods 5 --max-pods=0x10", "up --max-pods=16"),
            (
                "up --node-labels=a=b, --node-labels c=d",
                "up --node-labels=a=b --node-labels=c=d",
            ),
            (
                "node-agent --resolv-conf=",
                "node-agent --resolv-conf=/dev/null",
            ),
        ];

        for (given, expected) in cases {
            assert_eq!(respell(given).line, expected);
        }
    }

    #[test]
    fn values_mistakes_and_other_commands_are_left_alone() {
        let lines = [
            "server --name=0x10 --pre-vote=false -h",
            "server --audit-log-compress=maybe --no_such_flag",
            "node-agent --eviction-hard= --node-name --no-ingress",
            "node-agent --pod-max-pids -1",
            "status --kubeconfig a --kubeconfig b",
        ];

        for line in lines {
            assert_eq!(respell(line).line, line);
        }
    }

    #[test]
    fn an_empty_path_is_dropped_with_a_warning_that_names_its_flag() {
        for name in OPTIONAL_PATHS {
            let respelled = respell(&format!("up --{name}="));

            assert_eq!(respelled.line, "up");
            assert_eq!(
                respelled.warnings,
                [format!("--{name} is ignored, because its value is empty")]
            );
        }
    }

    #[test]
    fn an_empty_list_and_an_overridden_empty_path_get_no_warning() {
        let respelled = respell("server --disable= --audit-log-path= --audit-log-path=/log");

        assert_eq!(respelled.line, "server --audit-log-path=/log");
        assert!(respelled.warnings.is_empty(), "{:?}", respelled.warnings);
    }

    #[test]
    fn seconds_are_a_number_or_a_duration() {
        assert_eq!(whole_seconds("90"), Ok(90_u32));
        assert_eq!(whole_seconds("1m30s"), Ok(90_u32));
        assert_eq!(seconds("500ms"), Ok(0.5));

        let refusal = |text| whole_seconds::<u32>(text).unwrap_err();
        assert_eq!(refusal("1.5s"), "it must be a whole number of seconds");
        assert_eq!(refusal("-1s"), "it is out of range");
    }
}
