//! Generates `docs/reference/cli.md` from the command line's definition, and checks that no flag of
//! any release is gone.
//!
//! The page doubles as a snapshot: it lists hidden commands and flags too, so that a removal shows
//! in review. After a change, rewrite it with `UPDATE_EXPECT=1 cargo xtask test reference::`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Read as _;
use std::path::PathBuf;

use clap::{Arg, Command, CommandFactory as _};
use kontiki_store::config::flags::{self, Class, Flag, TABLE};

const INTRODUCTION: &str = "\
# Command line

Every command and flag of `kontiki`. This page is generated from the program; `kontiki COMMAND --help` prints the same,
or `--help-all` where there is one. Those marked *hidden* are left out of the help, and keep working like all others.
";

fn repository() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo and xtask set it");
    PathBuf::from(package).join("..")
}

/// All commands below `command`, depth first, with their full names.
fn commands(name: &str, command: &Command) -> Vec<(String, Command)> {
    let below = command
        .get_subcommands()
        .filter(|below| below.get_name() != "help");
    let below = below.flat_map(|below| commands(&format!("{name} {}", below.get_name()), below));
    std::iter::once((name.to_owned(), command.clone()))
        .chain(below)
        .collect()
}

fn all_commands() -> Vec<(String, Command)> {
    let mut program = crate::Arguments::command();
    program.build();
    commands("kontiki", &program)
}

/// `kontiki store` parses these itself.
fn store_flags() -> impl Iterator<Item = &'static Flag> {
    TABLE.iter().filter(|flag| flag.class != Class::FileOnly)
}

fn row(usage: &str, default: &str, help: &str) -> String {
    let code = |text: &str| {
        if text.is_empty() {
            String::new()
        } else {
            format!("`{text}`")
        }
    };
    let cells = [code(usage), code(default), help.replace('<', "&lt;")];
    format!(
        "| {} |\n",
        cells
            .map(|cell| cell.replace('|', "\\|").replace('\n', " "))
            .join(" | ")
    )
}

fn argument_row(argument: &Arg) -> String {
    let short = argument
        .get_short()
        .map(|short| format!("-{short}, "))
        .unwrap_or_default();
    let aliases = argument
        .get_all_aliases()
        .into_iter()
        .flatten()
        .map(|alias| format!("--{alias}, "));
    let takes_value = argument.get_action().takes_values();
    let defaults = if takes_value {
        argument.get_default_values()
    } else {
        &[]
    };
    let defaults: Vec<_> = defaults
        .iter()
        .map(|value| value.to_string_lossy())
        .collect();

    let mut help = argument
        .get_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let values: Vec<_> = argument
        .get_possible_values()
        .iter()
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    if takes_value && !values.is_empty() {
        write!(help, " ({})", values.join(", ")).unwrap();
    }
    if let Some(variable) = argument.get_env() {
        write!(help, " (also `{}`)", variable.display()).unwrap();
    }
    if argument.is_hide_set() {
        help.push_str(" (*hidden*)");
    }

    row(
        &format!("{short}{}{argument}", String::from_iter(aliases)),
        &defaults.join(","),
        help.trim(),
    )
}

fn store_row(flag: &Flag) -> String {
    let help = match flag.class {
        _ if flag.name == "config-file" => {
            "A YAML file with these settings, which replaces flags and environment".to_owned()
        }
        _ if flag.name == "version" => "Print the version and exit".to_owned(),
        Class::Served | Class::FileOnly => flag.help.to_owned(),
        Class::Ignored | Class::Silent => "Accepted, and has no effect".to_owned(),
        Class::Alias(name) => format!("Deprecated name of `--{name}`"),
        Class::GateAlias(gate) => format!("Deprecated: sets the feature gate `{gate}`"),
        Class::Refused(why) => format!("Refused: {why}"),
    };
    row(
        &format!("--{}", flag.name),
        &flag.effective_default(),
        &help,
    )
}

fn wrapped(text: &str) -> String {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        match lines.last_mut().unwrap() {
            line if line.is_empty() => line.push_str(word),
            line if line.len() + word.len() < 120 => write!(line, " {word}").unwrap(),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn section(name: &str, command: &Command) -> String {
    let mut about = command
        .get_about()
        .map(|about| format!("{about}."))
        .unwrap_or_default();

    let is_etcds = |argument: &&Arg| argument.get_long().and_then(flags::find).is_some();
    let is_elsewhere = |argument: &&Arg| match name {
        "kontiki server" => is_etcds(argument),
        "kontiki up" => argument.get_id() != "data-dir",
        _ => false,
    };
    let is_builtin = |argument: &&Arg| ["help", "version"].contains(&argument.get_id().as_str());
    let arguments = command
        .get_arguments()
        .filter(|argument| !is_builtin(argument) && !is_elsewhere(argument));
    let rows: String = match name {
        "kontiki store" => store_flags().map(store_row).collect(),
        _ => arguments.map(argument_row).collect(),
    };

    if name == "kontiki server" {
        about.push_str(
            " It also takes the flags of [`kontiki store`](#kontiki-store). Its defaults differ: TLS, the host",
        );
        write!(
            about,
            " name as `--name`, and `{}` as `--data-dir`.",
            kontiki_admin::layout::SERVER_DIR
        )
        .unwrap();
    }
    if name == "kontiki up" {
        about.push_str(" It takes the flags of [`kontiki server`](#kontiki-server) and of");
        about.push_str(
            " [`kontiki node-agent`](#kontiki-node-agent); `--kubeconfig` is the server's.",
        );
    }
    if command.is_hide_set() {
        about.push_str(" (*hidden*)");
    }

    let table = if rows.is_empty() {
        rows
    } else {
        format!("\n| Argument | Default | Meaning |\n|---|---|---|\n{rows}")
    };
    format!("\n## {name}\n\n{}\n{table}", wrapped(&about))
}

#[test]
fn the_reference_is_current() {
    let sections: String = all_commands()
        .iter()
        .skip(1)
        .map(|(name, command)| section(name, command))
        .collect();
    expect_test::expect_file![repository().join("docs/reference/cli.md")]
        .assert_eq(&format!("{INTRODUCTION}{sections}"));
}

#[test]
fn the_flags_of_every_recorded_release_are_accepted() {
    let mut accepted = store_flags()
        .map(|flag| format!("kontiki store --{}", flag.name))
        .collect::<BTreeSet<_>>();
    for (name, command) in all_commands() {
        for argument in command.get_arguments() {
            let names = argument
                .get_long()
                .into_iter()
                .chain(argument.get_all_aliases().into_iter().flatten());
            accepted.extend(names.map(|flag| format!("{name} --{flag}")));
        }
    }

    for recording in std::fs::read_dir(repository().join("tests/compatibility/fixtures")).unwrap() {
        let file = recording.unwrap().path().join("flags.gz");
        let mut recorded = String::new();
        flate2::read::GzDecoder::new(std::fs::File::open(&file).unwrap())
            .read_to_string(&mut recorded)
            .unwrap();
        assert!(
            recorded.contains("kontiki node-agent --data-dir\n"),
            "{file:?} has no flags"
        );
        let gone: Vec<_> = recorded
            .lines()
            .filter(|flag| !accepted.contains(*flag))
            .collect();
        assert!(gone.is_empty(), "{file:?} has {gone:#?}");
    }
}
