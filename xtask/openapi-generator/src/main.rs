//! Generates the API server's `openapi/built_in.json` from the types of `k8s-openapi`. With
//! `--check`, only compares.
//!
//! The file is committed, so that the program builds without `schemars`, which slows the build of
//! `k8s-openapi`. After adding a kind or updating that crate, run
//! `cargo run -p kontiki-openapi-generator` in the root of the repository.

#![allow(clippy::disallowed_methods, reason = "a generator does I/O")]

mod kinds;

use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

const FILE: &str = "control/src/apiserver/openapi/built_in.json";

fn main() -> Result<()> {
    let fresh = generate();

    match env::args().nth(1).as_deref() {
        Some("--check") => {
            let committed =
                fs::read_to_string(FILE).with_context(|| format!("cannot read {FILE}"))?;
            ensure!(
                fresh == committed,
                "{FILE} is stale: run `cargo run -p kontiki-openapi-generator`"
            );
            Ok(())
        }
        Some(other) => bail!("unknown argument {other:?}; expected --check"),
        None => fs::write(FILE, fresh).with_context(|| format!("cannot write {FILE}")),
    }
}

fn generate() -> String {
    let mut generator = SchemaSettings::openapi3().into_generator();
    let kinds = kinds::describe(&mut generator);
    let schemas = generator.take_definitions(true);

    format!(
        "{{\n\"kinds\": {},\n\"schemas\": {}\n}}\n",
        line_per_entry(kinds),
        line_per_entry(schemas)
    )
}

/// Sorted, so that a diff shows which types have changed.
fn line_per_entry(mut entries: Map<String, Value>) -> String {
    entries.sort_keys();
    let lines: Vec<_> = entries
        .into_iter()
        .map(|(key, value)| format!("{}: {value}", Value::from(key)))
        .collect();
    format!("{{\n{}\n}}", lines.join(",\n"))
}
