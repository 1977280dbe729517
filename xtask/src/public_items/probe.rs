//! Compiles a crate that names one item on each line, and reads from the errors which are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, create_dir, write};

/// Errors about an item that exists: a probe knows no generic arguments.
const AMBIGUITIES: [&str; 6] = ["E0034", "E0107", "E0282", "E0283", "E0284", "E0790"];
/// The last line. Its error shows that rustc has come as far as checking types.
const SENTINEL: &str = "fn sentinel() { ().sentinel; }";

/// What the probe is compiled against.
pub struct Libraries {
    /// The `.rmeta` files of the crates that items name.
    pub named: Vec<PathBuf>,
    /// The directories of all crates that those depend on. Cargo gives each crate its own.
    pub dependencies: BTreeSet<PathBuf>,
}

/// The items that the libraries lack, each with rustc's error.
pub fn missing<'a>(
    items: &[&'a str],
    libraries: &Libraries,
    scratch: &Path,
) -> Result<BTreeMap<&'a str, String>, Failure> {
    create_dir(scratch)?;
    let mut missing = BTreeMap::new();
    let mut items = items.to_vec();

    // One error can hide others, so repeat without the items that have failed.
    loop {
        let code: String = items.iter().enumerate().map(probe).collect();
        let diagnostics = compile(&(code + SENTINEL), libraries, scratch)?;

        let mut errors: BTreeMap<usize, &str> = diagnostics.lines().filter_map(error).collect();
        let is_complete = errors.remove(&items.len()).is_some();
        if errors.is_empty() {
            return if is_complete {
                Ok(missing)
            } else {
                Err(Failure::new(format!("rustc gave up:\n{diagnostics}")))
            };
        }

        for (index, error) in errors {
            missing.insert(items[index], error.to_owned());
        }
        items.retain(|item| !missing.contains_key(item));
    }
}

fn probe((index, item): (usize, &&str)) -> String {
    let (kind, path) = item.split_once(' ').unwrap_or_default();
    let path = path.split("::").map(raw).collect::<Vec<_>>().join("::");
    let (owner, name) = path.rsplit_once("::").unwrap_or_default();

    let body = match kind {
        // In a pattern, a private field is noticed only if the function has no other error.
        "field" => format!("let it @ {owner} {{ .. }} = loop {{}}; let _ = it.{name};"),
        "variant-field" => format!("if let {owner} {{ {name}: _, .. }} = loop {{}} {{}}"),
        "variant" => format!("if let {path} {{ .. }} = loop {{}} {{}}"),
        "trait-member" => format!("let _ = <_ as {owner}>::{name};"),
        "trait-type" => format!("let _: <_ as {owner}>::{name};"),
        // An import would also accept a module of the same name.
        "member" | "fn" => format!("let _ = {path};"),
        _ => format!("use {path} as _;"),
    };
    format!("fn probe_{index}() {{ {body} }}\n")
}

/// A name may be a keyword, or the position of a field.
fn raw(name: &str) -> String {
    match name.parse::<usize>() {
        Ok(_) => name.to_owned(),
        Err(_) => format!("r#{name}"),
    }
}

/// Returns the diagnostics.
fn compile(code: &str, libraries: &Libraries, scratch: &Path) -> Result<String, Failure> {
    write(&scratch.join("probe.rs"), code)?;

    let mut rustc = Command::new("rustc");
    rustc.current_dir(scratch).args([
        "probe.rs",
        "--edition=2024",
        "--crate-type=lib",
        "--emit=metadata",
        "--error-format=short",
        "--cap-lints=allow",
    ]);
    for library in &libraries.named {
        let file = library.to_string_lossy();
        let (_, name) = file.rsplit_once("/lib").unwrap_or_default();
        let name = name.split(['-', '.']).next().unwrap_or_default();
        rustc.arg(format!("--extern={name}={file}"));
    }
    for dir in &libraries.dependencies {
        rustc.arg(format!("-Ldependency={}", dir.display()));
    }

    // The exit status is ignored: compile errors are the result.
    let output = rustc
        .output()
        .map_err(|error| Failure::new(format!("cannot run rustc: {error}")))?;
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// The index of the line and the message, from `probe.rs:7:20: error[E0432]: unresolved import`.
fn error(diagnostic: &str) -> Option<(usize, &str)> {
    let (line, rest) = diagnostic.strip_prefix("probe.rs:")?.split_once(':')?;
    let (code, message) = rest.split_once(": error")?.1.split_once(": ")?;

    let is_ambiguity = AMBIGUITIES.contains(&code.trim_matches(['[', ']']));
    (!is_ambiguity).then_some((line.parse::<usize>().ok()? - 1, message))
}
