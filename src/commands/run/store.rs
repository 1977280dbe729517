//! `kontiki store`: a store member without the control plane, with etcd's flags, environment
//! variables and configuration file.
//!
//! Scripts written for etcd keep working: `--version`, the exit codes (2 for unknown flags, 1 for
//! invalid values) and the exit signal match. A symlink named `etcd` runs this subcommand.

mod data_dir;
mod running;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use kontiki_admin::net;
use kontiki_store::config::notice::{Level, Notice};
use kontiki_store::config::values::Values;
use kontiki_store::config::{self, ConfigError, StoreSettings, command_line, help};
use kontiki_store::edge::ETCD_VERSION;
use kontiki_store::limits::CACHE_BYTES;

pub use self::running::Running;
use crate::process::{logging, notify, program_text, signals};
use crate::version::{VERSION, Version};

/// Read by [`command_line`], in Go's syntax.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// etcd's flags: see `kontiki store --help`.
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "FLAGS"
    )]
    words: Vec<OsString>,
}

/// `program` is the name in the usage text.
pub fn main(arguments: &Arguments, program: &str) -> ExitCode {
    let words: Vec<String> = arguments
        .words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let line = match command_line::parse(&words) {
        Ok(line) => line,
        Err(error) => {
            print(
                std::io::stderr(),
                &format!(
                    "{}\n{}",
                    kontiki_output::guarded(&error),
                    help::usage(program)
                ),
            );
            return ExitCode::from(2);
        }
    };

    if line.help {
        print(
            std::io::stdout(),
            &format!("{}{}", help::usage(program), help::flags()),
        );
        return ExitCode::SUCCESS;
    }
    if let Some(word) = line.positional {
        return refuse(&ConfigError(not_a_flag(&word)));
    }
    if line.values.bool("version") {
        print(std::io::stdout(), &version());
        return ExitCode::SUCCESS;
    }

    let mut notices = Vec::new();
    let settings = settings(line.values, &mut notices).and_then(|settings| {
        logging::etcd(&settings.logs).map_err(|error| ConfigError(format!("{error:#}")))?;
        Ok(settings)
    });
    let settings = match settings {
        Ok(settings) => settings,
        Err(error) => {
            logging::etcd_default();
            log_notices(&notices);
            tracing::warn!(%error, "failed to verify flags");
            return ExitCode::FAILURE;
        }
    };

    tracing::info!(
        json = serde_json::json!({ "args": words }).to_string(),
        "Running: "
    );
    log_notices(&notices);
    match run(&settings) {
        Ok(()) => signals::exit_by_signal(),
        Err(error) => {
            logging::fatal!(error = format!("{error:#}"), "cannot start the member");
            ExitCode::FAILURE
        }
    }
}

fn run(settings: &StoreSettings) -> Result<()> {
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        let running = Running::start(settings, CACHE_BYTES).await?;

        let member = running.member.clone();
        let ready = running.ready.clone();
        tokio::spawn(async move {
            // A member has no caches to fill. Most of its start is over when it admits clients,
            // and the rest when it has published its name.
            member.ready().await;
            program_text::unmap_now();
            ready.cancelled().await;
            program_text::unmap_now();

            notify::State::Ready.send();
        });
        running.until(shutdown).await;
        Ok(())
    })
}

/// Merges the flags with the environment variables and the configuration file.
pub fn settings(values: Values, notices: &mut Vec<Notice>) -> Result<StoreSettings, ConfigError> {
    let text = |word: OsString| word.to_string_lossy().into_owned();
    let variables: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| (text(name), text(value)))
        .collect();
    let read = |path: &Path| std::fs::read(path).and_then(kontiki_encodings::text::decode);
    config::settle(values, &variables, read, notices)
}

/// Logs the notices collected while reading the settings, which come before there is a log.
pub fn log_notices(notices: &[Notice]) {
    for notice in notices {
        let fields: serde_json::Map<_, _> = notice
            .fields
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.as_str().into()))
            .collect();
        let fields = serde_json::Value::Object(fields).to_string();
        match notice.level {
            Level::Info => tracing::info!(json = fields, "{}", notice.message),
            Level::Warn => tracing::warn!(json = fields, "{}", notice.message),
        }
    }
}

fn refuse(error: &ConfigError) -> ExitCode {
    logging::etcd_default();
    tracing::warn!(%error, "failed to verify flags");
    ExitCode::FAILURE
}

fn not_a_flag(word: &str) -> String {
    match word {
        "gateway" | "grpc-proxy" => {
            format!("{word:?} is not a valid flag: Kontiki does not include etcd's proxies")
        }
        _ => format!("{word:?} is not a valid flag"),
    }
}

/// The same four lines as etcd; tools parse the first.
fn version() -> String {
    let system = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let sha = Version::parse(VERSION).commit.unwrap_or("Not provided");
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {sha}\nGo Version: none (kontiki {}, Rust)\nGo OS/Arch: {}/{system}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
    )
}

/// Ignores errors: a reader such as `head` may close the pipe early.
fn print(mut to: impl Write, text: &str) {
    let _ = to.write_all(text.as_bytes());
}
