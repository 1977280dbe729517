//! Tests that what the documentation names in the code exists.

use std::fs;
use std::path::{Path, PathBuf};

use crate::process::workspace;

/// Everything in `text` between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn read(file: &str) -> String {
    fs::read_to_string(workspace().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The workspace's Rust code.
fn code() -> String {
    let mut folders: Vec<PathBuf> = ["admin", "common", "control", "node-agent", "store", "tests"]
        .map(|folder| workspace().join(folder))
        .to_vec();
    let mut code = String::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                code += &fs::read_to_string(path).unwrap();
            }
        }
    }
    code
}

#[test]
fn tests_named_in_the_advisories_exist() {
    let document = read("docs/reference/advisories.md");
    let code = code();
    let rows = document.lines().filter(|line| line.starts_with("| CVE-"));
    let tests: Vec<&str> = rows
        .filter_map(|row| row.split('|').nth(3))
        .flat_map(quoted)
        .collect();
    assert!(tests.len() > 20, "the table's format has changed");

    for test in tests {
        assert!(
            code.contains(&format!("fn {test}(")),
            "docs/reference/advisories.md names {test}, which does not exist"
        );
    }
}

#[test]
fn files_named_in_the_documents_exist() {
    for document in [
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "benches/README.md",
        "docs/reference/security.md",
        "tests/README.md",
    ] {
        let text = read(document);
        for file in quoted(&text).filter(|word| {
            word.ends_with(".rs") && (word.contains("tests/") || word.contains("/src/"))
        }) {
            assert!(
                Path::new(&workspace()).join(file).is_file(),
                "{document} names {file}, which does not exist"
            );
        }
    }
}
