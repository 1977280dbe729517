//! `kontiki dev logs`: prints the log files of a cluster, which need not be running.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{control, named};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// The cluster's name, or its directory [default: the only one that runs, else `default`].
    #[arg(env = named::VARIABLE, hide_env_values = true)]
    name: Option<String>,
    /// Only the log of this process, such as server-1 or node-2.
    #[arg(long, value_name = "PROCESS")]
    of: Option<String>,
    /// Keep printing new lines, until the cluster stops.
    #[arg(short, long)]
    follow: bool,
}

pub fn run(Arguments { name, of, follow }: &Arguments) -> Result<()> {
    let root = named::find(name.as_deref())?;
    let mut logs = files(&root.join("logs"))?;
    if let Some(wanted) = of {
        let names = logs
            .keys()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        logs.retain(|process, _| process == wanted);
        ensure!(
            !logs.is_empty(),
            "there is no log of {wanted:?}, only of {names}"
        );
    }

    let mut printed = vec![0; logs.len()];
    loop {
        // Checked before reading, so that the last lines of a cluster that stops are printed too.
        let goes_on = *follow && control::is_running(&root);
        for ((process, path), offset) in logs.iter().zip(&mut printed) {
            let prefix = if of.is_some() {
                String::new()
            } else {
                format!("{process:<9} | ")
            };
            match print_from(path, offset, &prefix) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                result => result.with_context(|| format!("cannot read {}", path.display()))?,
            }
        }

        if !goes_on {
            return Ok(());
        }
        std::thread::sleep(FOLLOW_INTERVAL);
    }
}

/// Returns the log files, by the name of their process.
fn files(dir: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let named = entries.flatten().filter_map(|entry| {
        Some((
            entry.file_name().to_str()?.strip_suffix(".log")?.to_owned(),
            entry.path(),
        ))
    });
    Ok(named.collect())
}

/// Prints the complete lines after `offset`, and advances it.
fn print_from(path: &Path, offset: &mut u64, prefix: &str) -> io::Result<()> {
    let mut log = BufReader::new(File::open(path)?);
    log.seek(SeekFrom::Start(*offset))?;

    let mut out = io::stdout().lock();
    let mut line = Vec::new();
    while log.read_until(b'\n', &mut line)? > 0
        && let Some(text) = line.strip_suffix(b"\n")
    {
        writeln!(
            out,
            "{prefix}{}",
            kontiki_output::guarded(String::from_utf8_lossy(text))
        )?;
        *offset += line.len() as u64;
        line.clear();
    }
    Ok(())
}
