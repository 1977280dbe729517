//! Reads the markers of tests from their sources.
//!
//! A marker is a comment that starts with `xtask:`. As with Rust's doc comments, one after `//!`
//! applies to its module, and one after `//` to the next test or inline module. A module passes its
//! marks on to all that it contains.
//!
//! This is no parser of Rust. It follows `mod` lines and relies on rustfmt's indentation, and
//! [`Markers::check`] compares the outcome with the tests that the programs list.

use std::path::{Path, PathBuf};

use super::Marks;
use crate::process::{Failure, read};
use crate::programs;

const INNER: &str = "//! xtask:";
const OUTER: &str = "// xtask:";

#[derive(Default)]
pub struct Markers(Vec<Marker>);

struct Marker {
    /// The title of a test, or the start of the titles in a module or program.
    scope: String,
    marks: Marks,
}

/// A file of source code, and the module that it is.
struct Module {
    file: PathBuf,
    /// Where the files of its submodules are.
    directory: PathBuf,
    /// The start of its tests' titles.
    scope: String,
}

/// A module in braces, which is open at the current line.
struct Inline<'a> {
    name: &'a str,
    indent: usize,
}

impl Markers {
    pub fn of_workspace() -> Result<Self, Failure> {
        let mut modules = Vec::new();
        for target in programs::targets::all()? {
            modules.push(Module::beside_children(
                target.root,
                format!("{} ", target.label),
            ));
        }

        let mut markers = Self::default();
        while let Some(module) = modules.pop() {
            let children = markers.add(&module, &read(&module.file)?);
            let file = module.file.display();
            modules.extend(children.map_err(|error| Failure::new(format!("{file}: {error}")))?);
        }
        Ok(markers)
    }

    /// The marks of the test with this title.
    pub fn of(&self, title: &str) -> Marks {
        let markers = self.0.iter().filter(|marker| marker.covers(title));
        Marks(
            markers
                .flat_map(|marker| &marker.marks.0)
                .copied()
                .collect(),
        )
    }

    /// Fails if a marker applies to none of the titles: its test would be quick unnoticed.
    pub fn check(&self, titles: &[&str]) -> Result<(), Failure> {
        let is_used = |marker: &Marker| titles.iter().any(|title| marker.covers(title));
        match self.0.iter().find(|marker| !is_used(marker)) {
            Some(Marker { scope, .. }) => Err(Failure::new(format!(
                "the marker of `{scope}` applies to no test"
            ))),
            None => Ok(()),
        }
    }

    #[cfg(test)]
    pub fn scopes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|marker| marker.scope.as_str())
    }

    /// Adds the markers of one file, and returns the modules that it declares in other files.
    fn add(&mut self, module: &Module, source: &str) -> Result<Vec<Module>, String> {
        let mut children = Vec::new();
        let mut inline: Vec<Inline> = Vec::new();
        let mut path_attribute = None;

        let mut lines = source.lines();
        while let Some(line) = lines.next() {
            let code = line.trim_start();
            let indent = line.len() - code.len();

            if let Some(list) = code.strip_prefix(INNER) {
                self.push(module.scope_in(&inline), list)?;
            } else if let Some(list) = code.strip_prefix(OUTER) {
                let item = next_item(lines.clone())
                    .ok_or_else(|| format!("`{code}` is not above a test or a module"))?;
                self.push(module.scope_in(&inline) + &item, list)?;
            } else if let Some(path) = code.strip_prefix("#[path = \"") {
                path_attribute = path.strip_suffix("\"]");
            } else if let Some(declaration) = module_declaration(code) {
                if let Some(name) = declaration.strip_suffix(" {") {
                    inline.push(Inline { name, indent });
                } else if let Some(name) = declaration.strip_suffix(';') {
                    children.push(module.child(&inline, name, path_attribute.take()));
                }
            } else if code == "}" {
                inline.pop_if(|open| open.indent == indent);
            }
        }
        Ok(children)
    }

    fn push(&mut self, scope: String, list: &str) -> Result<(), String> {
        let marks = Marks::parse(list)?;
        self.0.push(Marker { scope, marks });
        Ok(())
    }
}

impl Marker {
    fn covers(&self, title: &str) -> bool {
        if self.scope.ends_with([':', ' ']) {
            title.starts_with(&self.scope)
        } else {
            title == self.scope
        }
    }
}

impl Module {
    /// The root of a program, a `mod.rs`, or a file that a `path` attribute names.
    fn beside_children(file: PathBuf, scope: String) -> Self {
        Self {
            directory: file.with_file_name(""),
            file,
            scope,
        }
    }

    fn scope_in(&self, inline: &[Inline]) -> String {
        let mut scope = self.scope.clone();
        scope.extend(inline.iter().flat_map(|open| [open.name, "::"]));
        scope
    }

    /// Finds the file of `mod NAME;` by Rust's rules.
    fn child(&self, inline: &[Inline], name: &str, path_attribute: Option<&str>) -> Self {
        let scope = format!("{}{name}::", self.scope_in(inline));
        let mut directory = self.directory.clone();
        directory.extend(inline.iter().map(|open| Path::new(open.name)));

        let file = directory.join(format!("{name}.rs"));
        let mod_rs = directory.join(name).join("mod.rs");
        match path_attribute {
            Some(path) if inline.is_empty() => {
                Self::beside_children(self.file.with_file_name(path), scope)
            }
            Some(path) => Self::beside_children(directory.join(path), scope),
            None if mod_rs.is_file() => Self::beside_children(mod_rs, scope),
            None => Self {
                file,
                directory: directory.join(name),
                scope,
            },
        }
    }
}

/// What follows `mod` in a line that declares a module.
fn module_declaration(code: &str) -> Option<&str> {
    let without_visibility = match code.split_once(' ') {
        Some((first, rest)) if first.starts_with("pub") => rest,
        _ => code,
    };
    without_visibility.strip_prefix("mod ")
}

/// The name of the function that these lines begin with, or that of the module with `::`. A macro
/// is taken to declare the module that its first argument names.
fn next_item<'a>(lines: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut code = lines
        .map(str::trim_start)
        .filter(|code| !code.starts_with(['#', '/']));
    let line = code.next()?;

    if let Some(declaration) = module_declaration(line) {
        Some(format!("{}::", first_name(declaration)))
    } else if let Some((_, signature)) = line.split_once("fn ") {
        Some(first_name(signature).to_owned())
    } else {
        let arguments = match line.split_once("!(")? {
            (_, "") => code.next()?,
            (_, arguments) => arguments,
        };
        Some(format!("{}::", first_name(arguments)))
    }
}

fn first_name(code: &str) -> &str {
    let end = code.find(|character: char| !character.is_alphanumeric() && character != '_');
    &code[..end.unwrap_or(code.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line starts with a bar, so that this file has no markers and modules of its own.
    const SOURCE: &str = "
        |//! xtask: root
        |pub(crate) mod plain;
        |#[path = \"other/file.rs\"]
        |mod moved;
        |// xtask: slow
        |mod speed {
        |    mod inner;
        |    /// No fn here.
        |    // xtask: alone
        |    #[tokio::test]
        |    async fn it_ends() {
        |    }
        |}
        |// xtask: guard
        |compare_with!(
        |    etcd,
        |);";

    fn add(source: &str) -> Result<(Markers, Vec<Module>), String> {
        let module = Module {
            file: "tests/store.rs".into(),
            directory: "tests/store".into(),
            scope: "e2e store::".to_owned(),
        };
        let mut markers = Markers::default();
        let children = markers.add(&module, &source.replace("        |", ""))?;
        Ok((markers, children))
    }

    #[test]
    fn a_test_has_its_own_marks_and_those_of_its_modules() {
        let (markers, _) = add(SOURCE).unwrap();

        for (title, list) in [
            ("e2e store::plain::a", "root"),
            ("e2e store::speed::it_ends", "root, slow, alone"),
            ("e2e store::speed::it_ends_later", "root, slow"),
            ("e2e store::etcd::a", "root, guard"),
        ] {
            assert_eq!(markers.of(title), Marks::parse(list).unwrap(), "{title}");
        }
        assert_eq!(markers.of("e2e stores::a"), Marks::default());
    }

    #[test]
    fn modules_are_found_by_rusts_rules() {
        let (_, children) = add(SOURCE).unwrap();

        let found: Vec<String> = children
            .iter()
            .map(|child| format!("{} {}", child.scope, child.file.display()))
            .collect();
        let expected = [
            "e2e store::plain:: tests/store/plain.rs",
            "e2e store::moved:: tests/other/file.rs",
            "e2e store::speed::inner:: tests/store/speed/inner.rs",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_marker_without_a_test_is_named() {
        let (markers, _) = add(SOURCE).unwrap();
        let titles = ["e2e store::speed::it_ends", "e2e store::etcd::a"];

        markers.check(&titles).unwrap();
        assert_eq!(
            markers.check(&titles[..1]).unwrap_err().to_string(),
            "the marker of `e2e store::etcd::` applies to no test"
        );
        assert_eq!(
            add("// xtask: slow\n\nuse a;").err().unwrap(),
            "`// xtask: slow` is not above a test or a module"
        );
    }
}
