//! Checks that the top modules of each crate import each other in one direction only.
//!
//! Cargo keeps cycles out between crates, and this between modules. It reads paths as text, and
//! leaves out tests. It also insists on `name.rs`, rather than `name/mod.rs`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, output, step, workspace};

/// Folders that only sort the program's modules. Those inside count as top modules.
const GROUPS: [&str; 5] = [
    "commands",
    "commands::run",
    "commands::operate",
    "commands::inspect",
    "process",
];

/// The segments of a path from the crate's root.
type ModulePath = Vec<String>;

/// The source of each module.
type Modules = BTreeMap<ModulePath, String>;

/// For each top module, those that it uses, each with one module that does so.
type Dependencies = BTreeMap<String, BTreeMap<String, String>>;

pub fn check() -> Result<(), Failure> {
    step("layers");
    let manifests = output(
        Command::new("git")
            .current_dir(workspace())
            .args(["ls-files", "*Cargo.toml"]),
    )?;

    for manifest in manifests.lines() {
        let sources = workspace().join(manifest).with_file_name("src");
        let roots = ["lib.rs", "main.rs"].map(|name| sources.join(name));
        let Some(root) = roots.into_iter().find(|root| root.is_file()) else {
            continue;
        };

        let mut modules = Modules::new();
        read_modules(&sources, root, Vec::new(), &mut modules)?;
        if let Some(cycle) = find_cycle(&dependencies(&modules)) {
            return Err(Failure::new(format!(
                "the modules in {} form a cycle:\n{cycle}",
                sources.display()
            )));
        }
    }
    Ok(())
}

fn read_modules(
    sources: &Path,
    file: PathBuf,
    path: ModulePath,
    modules: &mut Modules,
) -> Result<(), Failure> {
    let text = std::fs::read_to_string(&file);
    let text = text.map_err(|error| {
        Failure::new(format!(
            "cannot read the module {}: {error}",
            file.display()
        ))
    })?;
    let code = without_tests_and_comments(&text);

    for name in code.lines().filter_map(declared_module) {
        let child = [&path[..], &[name.to_owned()]].concat();
        read_modules(
            sources,
            sources.join(child.join("/") + ".rs"),
            child,
            modules,
        )?;
    }
    modules.insert(path, code);
    Ok(())
}

fn declared_module(line: &str) -> Option<&str> {
    let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
    (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
}

/// Relies on rustfmt: an item of the file ends with the next line that is not indented and ends in
/// `;` or `}`.
fn without_tests_and_comments(text: &str) -> String {
    let mut code = String::new();
    let mut is_test = false;
    for line in text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
    {
        is_test |= line.starts_with("#[cfg(test)]") || line.starts_with("#[cfg(any(test,");
        if is_test {
            is_test = line.starts_with(' ') || !line.ends_with([';', '}']);
        } else {
            code.extend([line, "\n"]);
        }
    }
    code
}

fn dependencies(modules: &Modules) -> Dependencies {
    let mut dependencies = Dependencies::new();
    for (path, code) in modules {
        let Some(from) = top_module(path, modules) else {
            continue;
        };
        for used in used_paths(path, code) {
            if let Some(to) = top_module(&used, modules).filter(|to| *to != from) {
                dependencies
                    .entry(from.clone())
                    .or_default()
                    .insert(to, path.join("::"));
            }
        }
    }
    dependencies
}

/// `None` for the root, a group, and their own items.
fn top_module(path: &[String], modules: &Modules) -> Option<String> {
    let mut prefixes = (1..=path.len()).map(|length| &path[..length]);
    let top = prefixes.find(|prefix| !GROUPS.contains(&prefix.join("::").as_str()))?;
    modules.contains_key(top).then(|| top.join("::"))
}

/// The paths in the code of `module` that start with `crate` or `super`.
fn used_paths(module: &[String], code: &str) -> Vec<ModulePath> {
    let starts = code
        .match_indices("crate::")
        .chain(code.match_indices("super::"));
    let continues_a_path = |before: char| before == ':' || before == '$' || is_in_name(before);

    let mut paths = Vec::new();
    for (start, _) in starts.filter(|(start, _)| !code[..*start].ends_with(continues_a_path)) {
        read_tree(&code[start..], module.to_vec(), &mut paths);
    }
    paths
}

/// Reads `a::b` or `a::{b, c::d}` below `path`, and returns the text after it.
fn read_tree<'a>(text: &'a str, mut path: ModulePath, paths: &mut Vec<ModulePath>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut list) = text.strip_prefix('{') {
        loop {
            let rest = read_tree(list, path.clone(), paths);
            // This also skips `as name`.
            match rest.find([',', '}']).map(|end| rest.split_at(end + 1)) {
                Some((skipped, after)) if skipped.ends_with(',') => list = after,
                Some((_, after)) => return after,
                None => return "",
            }
        }
    }

    let (name, rest) = text.split_at(text.find(|next| !is_in_name(next)).unwrap_or(text.len()));
    match name {
        "" => return rest,
        "crate" => path.clear(),
        "super" => drop(path.pop()),
        _ => path.push(name.to_owned()),
    }
    match rest
        .strip_prefix("::")
        .filter(|below| !below.starts_with(['*', '<']))
    {
        Some(below) => read_tree(below, path, paths),
        None => {
            paths.push(path);
            rest
        }
    }
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// A line for each edge of one cycle.
fn find_cycle(dependencies: &Dependencies) -> Option<String> {
    // Remove modules without outgoing edges, again and again. All that remain lead into a cycle.
    let mut left = dependencies.clone();
    while let Some(lowest) = left
        .keys()
        .find(|from| left[*from].keys().all(|to| !left.contains_key(to)))
        .cloned()
    {
        left.remove(&lowest);
    }

    let mut trail: Vec<(&String, String)> = Vec::new();
    let mut from = left.keys().next()?;
    while trail.iter().all(|(visited, _)| *visited != from) {
        let (to, user) = left[from].iter().find(|(to, _)| left.contains_key(*to))?;
        trail.push((from, format!("  {user} uses {to}\n")));
        from = to;
    }
    Some(
        trail
            .into_iter()
            .skip_while(|(visited, _)| *visited != from)
            .map(|(_, line)| line)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycle(files: &[(&str, &str)]) -> Option<String> {
        let module = |(path, text): &(&str, &str)| {
            (
                path.split("::").map(str::to_owned).collect(),
                without_tests_and_comments(text),
            )
        };
        find_cycle(&dependencies(&files.iter().map(module).collect()))
    }

    #[test]
    fn a_cycle_is_found_however_its_paths_are_written() {
        for back in [
            "use crate::b::B;",
            "use crate::{\n    d::{self, D as E},\n    b,\n};",
            "use super::super::b::*;",
            "fn f() { crate::b::g::<u8>() }",
            "#[cfg(test)]\nmod tests;\nuse crate::b;",
        ] {
            let files = [
                ("a", "use crate::b;"),
                ("b", "use super::c::C;"),
                ("c", ""),
                ("c::x", back),
                ("d", ""),
            ];
            assert_eq!(
                cycle(&files).as_deref(),
                Some("  b uses c\n  c::x uses b\n"),
                "{back}"
            );
        }
    }

    #[test]
    fn tests_comments_and_siblings_make_no_cycle() {
        let back = "/// [`crate::a`]\nuse super::a;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n\n    fn f() {}\n}";
        assert_eq!(
            cycle(&[("a", "use crate::b;"), ("b", ""), ("b::x", back)]),
            None
        );
    }

    #[test]
    fn commands_count_one_by_one() {
        let files = [
            ("commands::run::up", "use super::dev;"),
            ("commands::run::dev", "use crate::commands::run::up;"),
        ];
        assert!(cycle(&files).is_some());
    }
}
