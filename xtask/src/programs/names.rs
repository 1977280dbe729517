//! Tells from the sources of a test program whether a filter can match one of its tests.
//!
//! Only the built program knows the full names of its tests. This module collects their parts, the
//! names of modules and of test functions, and ignores how they nest. So it may select a program in
//! vain. Whenever all programs are built, their real names show whether it would have missed a test.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::process::{Failure, entries, read};

/// The names of the modules and of the test functions in one program.
#[derive(Default)]
pub struct Names {
    modules: BTreeSet<String>,
    tests: BTreeSet<String>,
}

impl Names {
    /// Reads the root file of a program, and all files of the modules that it declares.
    pub fn read(root: &Path) -> Result<Self, Failure> {
        let source = read(root)?;
        let mut names = Self::default();
        names.add(&source);

        let mut paths: Vec<PathBuf> = Vec::new();
        for module in module_paths(&source) {
            paths.push(root.with_file_name(format!("{module}.rs")));
            paths.push(root.with_file_name(module));
        }

        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(entries(&path)?);
            } else if path.is_file() && path.extension().is_some_and(|ending| ending == "rs") {
                names.add(&read(&path)?);
            }
        }
        Ok(names)
    }

    fn add(&mut self, source: &str) {
        let mut is_test = false;
        for line in source.lines().map(str::trim_start) {
            is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
            if is_test && let Some(name) = declared(line, "fn ") {
                self.tests.insert(name.to_owned());
                is_test = false;
            }
            self.modules
                .extend(declared(line, "mod ").map(str::to_owned));
        }

        // A macro that declares a module may get its name from any word of the file.
        if source.contains("mod $") {
            let words = source.split(|character| !is_in_name(character));
            self.modules.extend(words.map(str::to_owned));
        }
    }

    /// Whether the title of a test, `LABEL module::test`, can contain `filter`.
    pub fn can_match(&self, label: &str, filter: &str) -> bool {
        if self.tests.is_empty() {
            return false;
        }

        match filter.split_once(' ') {
            Some((program, name)) => label.ends_with(program) && self.can_contain(name),
            None => label.contains(filter) || self.can_contain(filter),
        }
    }

    /// Whether the name of a test, `module::test`, can contain `text`.
    fn can_contain(&self, text: &str) -> bool {
        let mut any_name = self.modules.iter().chain(&self.tests);
        let parts: Vec<&str> = text.split(':').collect();
        let [first, middle @ .., last] = &parts[..] else {
            return any_name.any(|name| name.contains(text));
        };

        // The text may start and end within a name.
        self.modules.iter().any(|name| name.ends_with(first))
            && middle
                .iter()
                .all(|part| part.is_empty() || self.modules.contains(*part))
            && any_name.any(|name| name.starts_with(last))
    }
}

/// Where the modules of a root file lie, relative to it and without `.rs`.
fn module_paths(source: &str) -> Vec<&str> {
    let mut paths = Vec::new();
    let mut attribute = None;
    for line in source.lines().map(str::trim_start) {
        if let Some(path) = line.strip_prefix("#[path = \"") {
            attribute = path.strip_suffix(".rs\"]");
        } else if let Some(name) = declared(line, "mod ") {
            paths.push(attribute.take().unwrap_or(name));
        }
    }
    paths
}

/// The name after `keyword` in a line that is no comment.
fn declared<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    if line.starts_with("//") {
        return None;
    }

    let (_, rest) = line.split_once(keyword)?;
    let name = rest.split(|character| !is_in_name(character)).next()?;
    (!name.is_empty()).then_some(name)
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: &str = "store/kontiki_store";

    fn names() -> Names {
        let mut names = Names::default();
        names.add("pub(crate) mod lease;\nmod tests {\nfn helper() {}");
        names.add(
            "#[tokio::test(flavor = \"multi_thread\")]\n/// No fn here.\nasync fn it_ends() {",
        );
        names
    }

    #[test]
    fn every_part_of_a_title_matches() {
        let names = names();
        let title = format!("{LABEL} lease::tests::it_ends");

        for start in 0..title.len() {
            for end in start..=title.len() {
                let filter = &title[start..end];
                assert!(names.can_match(LABEL, filter), "{filter:?}");
            }
        }
    }

    #[test]
    fn other_programs_modules_and_functions_do_not_match() {
        for filter in [
            "e2e lease::",
            "node-agent/",
            "watch::",
            "lease::test::it_ends",
            "it_ends::",
            "helper",
            "here",
        ] {
            assert!(!names().can_match(LABEL, filter), "{filter:?}");
        }
    }

    #[test]
    fn a_module_that_a_macro_declares_matches() {
        let mut names = names();
        names.add("mod $version {\ncompare_with!(etcd_3_7);");

        assert!(names.can_match(LABEL, "etcd_3_7::it_"));
    }

    #[test]
    fn a_path_attribute_replaces_the_name_of_its_module() {
        let source = "#[path = \"pods/nfs.rs\"]\nmod nfs;\nmod support;";

        assert_eq!(module_paths(source), ["pods/nfs", "support"]);
    }
}
