//! Finds the `pub` items of a file, and the names in their signatures.
//!
//! It relies on rustfmt: a declaration begins a line, and its block ends at the same indentation.

use std::fmt;

use super::tree::Source;

const KEYWORDS: [&str; 8] = [
    "fn", "struct", "enum", "trait", "type", "mod", "static", "const",
];

/// A `pub` item. The implementation of a trait counts as one, under the name of its type, because
/// its associated types are as public as that type.
pub struct Declaration<'a> {
    pub keyword: &'a str,
    pub name: &'a str,
    /// The words in the part of the item that other crates see.
    pub signature: Vec<&'a str>,
    source: &'a Source,
    line: usize,
}

impl Declaration<'_> {
    pub fn is_trait_impl(&self) -> bool {
        self.keyword == "impl"
    }

    pub fn is_about_a_type(&self) -> bool {
        matches!(self.keyword, "struct" | "enum" | "trait" | "type" | "impl")
    }

    pub fn is_generated(&self) -> bool {
        self.source.path.contains("/generated/")
    }
}

impl fmt::Display for Declaration<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.source.path;
        write!(f, "{path}:{}: {} {}", self.line, self.keyword, self.name)
    }
}

pub fn declarations(source: &Source) -> Vec<Declaration<'_>> {
    let lines: Vec<&str> = source.text.lines().collect();

    let declaration = |index: usize| {
        let (keyword, name) = declared(lines[index].trim_start())?;
        let visible = visible_lines(keyword, &lines[index..]);
        Some(Declaration {
            keyword,
            name,
            signature: visible.into_iter().flat_map(words).collect(),
            source,
            line: index + 1,
        })
    };
    (0..lines.len()).filter_map(declaration).collect()
}

/// Splits code into its identifiers, and leaves out lines of comments.
pub fn words(code: &str) -> impl Iterator<Item = &str> {
    code.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'))
        .filter(|word| !word.is_empty())
}

/// Returns the keyword and the name of what the line declares.
fn declared(line: &str) -> Option<(&str, &str)> {
    if line.starts_with("impl ") || line.starts_with("impl<") {
        let (_, implementor) = line.split_once(" for ")?;
        return Some(("impl", words(implementor).next()?));
    }

    // A macro's variable is no name, and the last keyword decides, as in `const fn`.
    let head = line
        .strip_prefix("pub ")?
        .split(['(', '<', ':', '=', ';'])
        .next()?;
    let mut head = head
        .split(' ')
        .filter(|word| !matches!(*word, "" | "{" | "{}"));
    let name = head.next_back().filter(|name| !name.starts_with('$'))?;
    let keyword = head.next_back().filter(|word| KEYWORDS.contains(word))?;
    Some((keyword, name))
}

/// Returns those of `lines` that other crates see of the item which begins with the first.
fn visible_lines<'a>(keyword: &str, lines: &[&'a str]) -> Vec<&'a str> {
    let head_end = lines
        .iter()
        .position(|line| line.ends_with(['{', '}', ';']));
    let (head, rest) = lines.split_at(head_end.map_or(lines.len(), |last| last + 1));
    let mut visible = head.to_vec();
    if !head[head.len() - 1].ends_with('{') {
        return visible;
    }

    let depth = indentation(head[0]);
    let body = rest
        .iter()
        .take_while(|line| line.is_empty() || indentation(line) > depth);
    match keyword {
        "enum" | "trait" => visible.extend(body),
        "impl" => visible.extend(body.filter(|line| line.trim_start().starts_with("type "))),
        "struct" => {
            // The type of a field may take several lines.
            let mut is_public = false;
            for line in body {
                if indentation(line) == depth + 4 {
                    is_public = line.trim_start().starts_with("pub ");
                }
                visible.extend(is_public.then_some(line));
            }
        }
        _ => {}
    }
    visible
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}
