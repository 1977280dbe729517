//! Turns etcd's flags, environment variables and configuration file into the configuration of a
//! member.
//!
//! Pure: arguments, variables and file contents in; [`StoreSettings`], and from them
//! [`StoreConfig`], out. [`flags`] is the table of all flags; [`command_line`], [`environment`] and
//! [`mod@file`] parse them into [`values`]; [`settings`] types and validates them; [`wiring`]
//! distributes them to the parts of a member. Warnings are returned as notices, because logging is
//! configured by these flags too.

pub mod command_line;
pub mod dump;
pub mod environment;
pub mod exposure;
pub mod file;
pub mod flags;
pub mod gates;
pub mod help;
pub mod identity;
pub mod listen;
pub mod logs;
pub mod notice;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod values;
pub mod wiring;

use std::io;
use std::path::Path;

pub use kontiki_encodings::duration;

use self::notice::Notice;
pub use self::settings::StoreSettings;
use self::values::Values;
pub use self::wiring::StoreConfig;

/// An invalid configuration. The message names the flag; the exit code is 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// Settings from the command line and the environment, or from a configuration file
/// (`--config-file` or `ETCD_CONFIG_FILE`), which overrides all other flags and variables.
///
/// # Errors
/// The first invalid setting; `notices` holds what was found before it.
pub fn settle(
    values: Values,
    variables: &[(String, String)],
    read: impl Fn(&Path) -> io::Result<String>,
    notices: &mut Vec<Notice>,
) -> Result<StoreSettings, ConfigError> {
    StoreSettings::from_values(gather(values, variables, read, notices)?, notices)
}

/// The first half of [`settle`], for callers that add their own defaults.
///
/// # Errors
/// As [`settle`].
pub fn gather(
    mut values: Values,
    variables: &[(String, String)],
    read: impl Fn(&Path) -> io::Result<String>,
    notices: &mut Vec<Notice>,
) -> Result<Values, ConfigError> {
    let variable = || {
        variables
            .iter()
            .find(|(name, _)| name == "ETCD_CONFIG_FILE")
            .map_or("", |(_, value)| value)
    };
    let path = match values.text("config-file") {
        "" => variable().to_owned(),
        path => path.to_owned(),
    };

    if path.is_empty() {
        notices.extend(environment::overlay(&mut values, variables)?);
        return Ok(values);
    }

    let text = read(Path::new(&path)).map_err(|error| {
        ConfigError(format!(
            "cannot read the configuration file {path}: {error}"
        ))
    })?;
    let (values, found) = file::parse(&text)
        .map_err(|error| ConfigError(format!("the configuration file {path}: {error}")))?;

    notices.push(Notice::info(
        "loaded server configuration, other configuration command line flags and environment variables will be ignored \
         if provided",
        &[("path", &path)],
    ));
    notices.extend(found);
    Ok(values)
}
