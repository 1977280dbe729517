//! `cargo xtask suite public-items` checks that the crates' public items of the latest release
//! still exist.
//!
//! [`listing`] reads their paths from that release's rustdoc pages, since rustdoc's JSON needs a
//! nightly compiler. [`probe`] then has rustc resolve each against this tree, so an item that has
//! moved and is re-exported counts. Signatures and trait implementations are not compared.

mod listing;
mod probe;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use crate::process::{Failure, cargo, output, read, step, target_dir, write};
use crate::release::{self, LATEST};
use crate::{setup, tally};

const LIBRARIES: [&str; 4] = [
    "--locked",
    "--workspace",
    "--lib",
    "--message-format=json-render-diagnostics",
];

/// Release 0.5.0 had a stand-in for this dependency of openraft. Its items are not Kontiki's.
const FOREIGN_CRATE: &str = " base2histogram";

pub fn check() -> Result<(), Failure> {
    setup::ensure(setup::BUILD)?;

    let target = target_dir()?;
    let list = release::home(LATEST.commit).join("public-items.txt");
    if !list.is_file() {
        record(&list, &target)?;
    }
    let list = read(&list)?;
    let items: Vec<&str> = list
        .lines()
        .filter(|item| !item.contains(FOREIGN_CRATE))
        .collect();

    step("checking this tree's libraries");
    let messages = output(cargo("check").args(LIBRARIES))?;
    let libraries = probe::Libraries {
        named: own_artifacts(&messages, ".rmeta"),
        dependencies: artifacts(messages.lines())
            .filter_map(|file| Some(Path::new(file).parent()?.to_owned()))
            .collect(),
    };
    let missing = probe::missing(&items, &libraries, &target.join("public-items"))?;

    tally::add(items.len() - missing.len(), "items exist")?;
    tally::add(missing.len(), "are gone")?;

    let summary = format!("{} public items of release {}", items.len(), LATEST.number);
    if missing.is_empty() {
        println!("All {summary} exist.");
        return Ok(());
    }
    for (item, error) in &missing {
        println!("{item}: {error}");
    }
    Err(Failure::new(format!(
        "{} of the {summary} are gone: re-export what has moved in a former_paths.rs",
        missing.len()
    )))
}

fn record(list: &Path, target: &Path) -> Result<(), Failure> {
    step(&format!(
        "listing the public items of {} (once per machine)",
        LATEST.number
    ));

    let source = list.with_file_name("documented");
    release::extract(LATEST.commit, &source)?;
    listing::expose_re_exports(&source)?;

    // The dependencies are shared with this tree. A wrapper gives the workspace's own artifacts
    // other names, so that cargo never takes them for this tree's.
    let mut doc = cargo("doc");
    doc.current_dir(&source).args(LIBRARIES).arg("--no-deps");
    doc.env("CARGO_TARGET_DIR", target)
        .env("CARGO_INCREMENTAL", "0")
        .env("RUSTC_WORKSPACE_WRAPPER", "env")
        .env("RUSTDOCFLAGS", "--cap-lints=allow");

    let mut items = Vec::new();
    for index in own_artifacts(&output(&mut doc)?, "/index.html") {
        let pages = index.parent().expect("a page is in a directory");
        items.extend(listing::items(pages)?);
        // They lie where this tree's belong.
        let _ = fs::remove_dir_all(pages);
    }
    if items.is_empty() {
        return Err(Failure::new("rustdoc has listed no items"));
    }

    // An interrupted write must not leave a shorter list.
    let partial = source.join("public-items.txt");
    items.sort();
    write(&partial, &items.join("\n"))?;
    fs::rename(partial, list)
        .and_then(|()| fs::remove_dir_all(source))
        .map_err(|error| Failure::new(format!("cannot keep {}: {error}", list.display())))
}

/// The files with this ending that cargo's JSON names for the workspace's packages.
fn own_artifacts(messages: &str, ending: &str) -> Vec<PathBuf> {
    let own = messages
        .lines()
        .filter(|line| line.contains(r#""package_id":"path+"#));
    artifacts(own)
        .filter(|file| file.ends_with(ending))
        .map(PathBuf::from)
        .collect()
}

/// The first file of each of cargo's messages.
fn artifacts<'a>(messages: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    messages.filter_map(|line| line.split_once(r#""filenames":[""#)?.1.split('"').next())
}
