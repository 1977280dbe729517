//! `kontiki data-plane LOG-LEVEL`: the process in which an agent serves DNS and Ingresses. Only the
//! agent starts it, so it is no subcommand of the help.

use std::ffi::OsString;

use anyhow::{Context, Result};
use kontiki_node_agent::agent::DataPlane;

use crate::process::logging;

pub const COMMAND: &str = "data-plane";

pub fn arguments(log_level: &str) -> Vec<String> {
    vec![COMMAND.to_owned(), log_level.to_owned()]
}

pub fn run(log_level: Option<&OsString>) -> Result<()> {
    let data_plane = DataPlane::detach().context("only a node agent can start a data plane")?;
    logging::text(log_level.and_then(|level| level.to_str()).unwrap_or("info"))?;
    data_plane.run().context("data plane")
}
