//! `kontiki man-pages`: writes a man page for each subcommand. Packages are built with it.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::CommandFactory as _;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    directory: PathBuf,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let directory = &arguments.directory;
    clap_mangen::generate_to(crate::Arguments::command(), directory)
        .with_context(|| format!("cannot write man pages to {}", directory.display()))
}
