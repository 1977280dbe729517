//! Finds the `pub` items of a file, and the names in their signatures.
//!
//! It relies on rustfmt: a declaration begins a line, and its block ends at the same indentation.

use std::fmt;

use super::tree::Source;

/// The keyword that declares an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keyword {
    Fn,
    Struct,
    Enum,
    Trait,
    Type,
    Mod,
    Static,
    Const,
    Impl,
}

impl Keyword {
    const AFTER_PUB: [Self; 8] = [
        Self::Fn,
        Self::Struct,
        Self::Enum,
        Self::Trait,
        Self::Type,
        Self::Mod,
        Self::Static,
        Self::Const,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Self::Fn => "fn",
            Self::Struct => "struct",
            Self::Enum => "enum",
            Self::Trait => "trait",
            Self::Type => "type",
            Self::Mod => "mod",
            Self::Static => "static",
            Self::Const => "const",
            Self::Impl => "impl",
        }
    }
}

/// A `pub` item. The implementation of a trait counts as an item, under the name of its type, because
/// its associated types are as public as the type itself.
pub struct Declaration<'a> {
    pub keyword: Keyword,
    pub name: &'a str,
    /// The words in the part of the item that other crates see.
    pub signature: Vec<&'a str>,
    source: &'a Source,
    line: usize,
}

impl Declaration<'_> {
    pub fn is_trait_impl(&self) -> bool {
        self.keyword == Keyword::Impl
    }

    pub fn is_about_a_type(&self) -> bool {
        match self.keyword {
            Keyword::Struct | Keyword::Enum | Keyword::Trait | Keyword::Type | Keyword::Impl => {
                true
            }
            Keyword::Fn | Keyword::Mod | Keyword::Static | Keyword::Const => false,
        }
    }

    pub fn is_generated(&self) -> bool {
        self.source.path.contains("/generated/")
    }
}

impl fmt::Display for Declaration<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.source.path;
        let keyword = self.keyword.as_str();
        write!(f, "{path}:{}: {keyword} {}", self.line, self.name)
    }
}

pub fn declarations(source: &Source) -> Vec<Declaration<'_>> {
    let lines: Vec<&str> = source.text.lines().collect();

    let declaration = |index: usize| {
        let Head { keyword, name } = Head::parse(lines[index].trim_start())?;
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

/// What the first line of an item declares.
struct Head<'a> {
    keyword: Keyword,
    name: &'a str,
}

impl<'a> Head<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        if line.starts_with("impl ") || line.starts_with("impl<") {
            let (_, implementor) = line.split_once(" for ")?;
            return Some(Self {
                keyword: Keyword::Impl,
                name: words(implementor).next()?,
            });
        }

        let rest = line.strip_prefix("pub ")?;
        let up_to_name = rest.split(['(', '<', ':', '=', ';']).next()?;
        let mut backwards = up_to_name
            .rsplit(' ')
            .filter(|word| !matches!(*word, "" | "{" | "{}"));

        // A macro's variable is no name, and the last keyword decides, as in `const fn`.
        let name = backwards.next().filter(|name| !name.starts_with('$'))?;
        let word = backwards.next()?;
        let keyword = Keyword::AFTER_PUB
            .into_iter()
            .find(|it| it.as_str() == word)?;
        Some(Self { keyword, name })
    }
}

/// Returns the lines of an item that other crates see. The item begins with the first of `lines`.
fn visible_lines<'a>(keyword: Keyword, lines: &[&'a str]) -> Vec<&'a str> {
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
        Keyword::Enum | Keyword::Trait => visible.extend(body),
        Keyword::Impl => visible.extend(body.filter(|line| line.trim_start().starts_with("type "))),
        Keyword::Struct => {
            // The type of a field may take several lines.
            let mut is_public = false;
            for line in body {
                if indentation(line) == depth + 4 {
                    is_public = line.trim_start().starts_with("pub ");
                }
                visible.extend(is_public.then_some(line));
            }
        }
        Keyword::Fn | Keyword::Type | Keyword::Mod | Keyword::Static | Keyword::Const => {}
    }
    visible
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}
