//! Builds a document from the parser's events: resolves aliases and merge keys, within the limits.
//!
//! An alias shares its anchor's node, but counts with its full size, because the reader of the tree
//! will expand it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, ScanError, StrInput, Tag};

use super::scalar::{Meaning, Scalar};
use super::{
    ALIASED_VALUES_MAX, DEPTH_MAX, Error, REPARSED_SIZE_MAX, TEXT_SIZE_MAX, VALUES_MAX, lenient,
};

/// An error quotes no more of a key.
const QUOTED_KEY_SIZE_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) content: Content,
    pub(super) line: usize,
    /// Levels of lists and maps, this one included.
    height: usize,
}

#[derive(Debug)]
pub(super) enum Content {
    Scalar(Scalar),
    List(Vec<Rc<Node>>),
    /// Keeps duplicate keys, so that they can be reported.
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Rc<Node>,
    is_merged: bool,
}

#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    text: usize,
}

struct Builder<'text> {
    events: Parser<'text, StrInput<'text>>,
    /// The line of the last event.
    line: usize,
    anchors: BTreeMap<usize, (Rc<Node>, Size)>,
    size: Size,
    aliased_values: usize,
    syntax_error: Option<ScanError>,
}

/// The only document that is not empty; `null` without one.
pub(super) fn parse(text: &str) -> Result<Rc<Node>, Error> {
    leniently(text, |builder| builder.document())
}

/// All documents that are not empty. The limits on size apply to each, that on aliases to all
/// together.
pub(super) fn parse_all(text: &str) -> Result<Vec<Rc<Node>>, Error> {
    leniently(text, |builder| builder.documents())
}

fn leniently<T>(text: &str, build: fn(&mut Builder<'_>) -> Result<T, Error>) -> Result<T, Error> {
    let mut text = Cow::Borrowed(text);
    let mut reparsed = 0;
    loop {
        let (document, syntax_error) = {
            let mut builder = Builder::new(&text);
            (build(&mut builder), builder.syntax_error)
        };

        reparsed += text.len();
        if reparsed > REPARSED_SIZE_MAX {
            return document;
        }
        match syntax_error.and_then(|error| lenient::rewritten(&text, &error)) {
            Some(rewritten) => text = Cow::Owned(rewritten),
            None => return document,
        }
    }
}

impl Node {
    pub(super) fn is_null(&self) -> bool {
        matches!(
            self.content,
            Content::Scalar(Scalar {
                meaning: Meaning::Null,
                ..
            })
        )
    }

    pub(super) fn find_duplicates(&self, found: &mut Vec<Error>, count_max: usize) {
        match &self.content {
            Content::Scalar(_) => {}
            Content::List(items) => items
                .iter()
                .for_each(|item| item.find_duplicates(found, count_max)),
            Content::Map(entries) => {
                let mut keys = BTreeSet::new();
                for Entry { key, value, .. } in entries {
                    value.find_duplicates(found, count_max);
                    if !keys.insert(key) && found.len() < count_max {
                        found.push(Error::new(
                            value.line,
                            format_args!(
                                "key {:?} already set in map",
                                &key[..key.floor_char_boundary(QUOTED_KEY_SIZE_MAX)]
                            ),
                        ));
                    }
                }
            }
        }
    }
}

impl<'text> Builder<'text> {
    fn new(text: &'text str) -> Self {
        let mut options = Options::default();
        options.emit_comments = false;
        options.block_scalar_eof_without_line_feed = true;
        let events = Parser::new_from_str_with_options(text, options);
        Self {
            events,
            line: 1,
            anchors: BTreeMap::new(),
            size: Size::default(),
            aliased_values: 0,
            syntax_error: None,
        }
    }

    fn document(&mut self) -> Result<Rc<Node>, Error> {
        let null = Scalar {
            text: String::new(),
            meaning: Meaning::Null,
        };
        let mut document = Rc::new(Node {
            content: Content::Scalar(null),
            line: 1,
            height: 0,
        });

        while let Some(node) = self.next_node(0)? {
            if node.is_null() {
                continue;
            }
            if !document.is_null() {
                return Err(Error::new(
                    node.line,
                    "a second document starts here, but only one is allowed",
                ));
            }
            document = node;
        }
        Ok(document)
    }

    fn documents(&mut self) -> Result<Vec<Rc<Node>>, Error> {
        let mut documents = Vec::new();
        while let Some(node) = self.next_node(0)? {
            documents.extend(Some(node).filter(|node| !node.is_null()));
            self.anchors.clear();
            self.size = Size::default();
        }
        Ok(documents)
    }

    /// `None` at the end of the enclosing list, map or stream. `depth` counts the enclosing lists
    /// and maps.
    fn next_node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, Error> {
        let Some(event) = self.next_event()? else {
            return Ok(None);
        };

        let line = self.line;
        let before = self.size;
        let anchor = event.anchor_id();
        let (content, height) = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, depth).map(Some),
            Event::Scalar {
                value, style, tag, ..
            } => (self.scalar(value.into_owned(), style, tag.as_deref())?, 0),
            Event::SequenceStart { .. } => self.list(depth + 1)?,
            Event::MappingStart { .. } => self.map(depth + 1)?,
            _ => return Ok(None),
        };

        let node = Rc::new(Node {
            content,
            line,
            height,
        });
        if let Some(anchor) = anchor {
            let size = Size {
                values: self.size.values - before.values,
                text: self.size.text - before.text,
            };
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok(Some(node))
    }

    /// Skips the boundaries of documents.
    fn next_event(&mut self) -> Result<Option<Event<'text>>, Error> {
        for event in &mut self.events {
            let (event, span) = event.map_err(|error| {
                let error = self.syntax_error.insert(error);
                Error::new(error.marker().line(), error.info())
            })?;
            self.line = span.start.line();
            if !matches!(
                event,
                Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. }
            ) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<Rc<Node>, Error> {
        // The parser refuses unknown anchors, so this one is still open.
        let (node, size) = self
            .anchors
            .get(&anchor)
            .cloned()
            .ok_or_else(|| self.error("an anchor contains itself"))?;
        self.aliased_values += size.values;
        self.count(size, depth + node.height)?;
        Ok(node)
    }

    fn scalar(
        &mut self,
        text: String,
        style: ScalarStyle,
        tag: Option<&Tag>,
    ) -> Result<Content, Error> {
        self.count(
            Size {
                values: 1,
                text: text.len(),
            },
            0,
        )?;

        let tag = tag.map(|tag| {
            tag.suffix_in_namespace("tag:yaml.org,2002:")
                .unwrap_or_default()
        });
        let scalar = Scalar::resolve(text, is_plain(style), tag.as_deref());
        scalar.map(Content::Scalar).map_err(|why| self.error(why))
    }

    fn list(&mut self, depth: usize) -> Result<(Content, usize), Error> {
        self.count(Size { values: 1, text: 0 }, depth)?;
        let mut items = Vec::new();
        while let Some(item) = self.next_node(depth)? {
            items.push(item);
        }
        let height = items.iter().map(|item| item.height).max().unwrap_or(0) + 1;
        Ok((Content::List(items), height))
    }

    fn map(&mut self, depth: usize) -> Result<(Content, usize), Error> {
        self.count(Size { values: 1, text: 0 }, depth)?;
        let mut entries = Vec::new();
        loop {
            // A quoted `<<` is an ordinary key.
            let is_merge = matches!(
                self.events.peek(),
                Some(Ok((Event::Scalar { value, style, .. }, _)))
                    if value == "<<" && is_plain(*style)
            );
            let Some(key) = self.next_node(depth)? else {
                break;
            };
            let value = self
                .next_node(depth)?
                .ok_or_else(|| self.error("a key has no value"))?;

            if is_merge {
                merge(&mut entries, &value)?;
            } else {
                entries.push(Entry {
                    key: key_text(&key)?,
                    line: key.line,
                    value,
                    is_merged: false,
                });
            }
        }

        if entries.iter().any(|entry| entry.is_merged) {
            entries = without_overridden(entries);
        }
        let height = entries
            .iter()
            .map(|entry| entry.value.height)
            .max()
            .unwrap_or(0)
            + 1;
        Ok((Content::Map(entries), height))
    }

    fn count(&mut self, more: Size, depth: usize) -> Result<(), Error> {
        self.size = Size {
            values: self.size.values + more.values,
            text: self.size.text + more.text,
        };

        let limits = [
            (depth, DEPTH_MAX, "levels of nesting"),
            (self.size.values, VALUES_MAX, "values"),
            (
                self.aliased_values,
                ALIASED_VALUES_MAX,
                "values from aliases",
            ),
            (self.size.text, TEXT_SIZE_MAX, "bytes of text"),
        ];
        match limits.iter().find(|(count, max, _)| count > max) {
            Some((_, max, what)) => Err(self.error(format_args!("more than {max} {what}"))),
            None => Ok(()),
        }
    }

    fn error(&self, message: impl std::fmt::Display) -> Error {
        Error::new(self.line, message)
    }
}

fn is_plain(style: ScalarStyle) -> bool {
    matches!(style, ScalarStyle::Plain { .. })
}

fn key_text(key: &Node) -> Result<String, Error> {
    let text = if let Content::Scalar(scalar) = &key.content {
        scalar.key()
    } else {
        None
    };
    text.ok_or_else(|| Error::new(key.line, "a key must be a string, a number or a boolean"))
}

/// Appends the entries of a map, or of a list of maps, of which the first has priority.
fn merge(entries: &mut Vec<Entry>, value: &Rc<Node>) -> Result<(), Error> {
    let sources = if let Content::List(items) = &value.content {
        &items[..]
    } else {
        std::slice::from_ref(value)
    };

    for source in sources.iter().rev() {
        let Content::Map(merged) = &source.content else {
            return Err(Error::new(
                source.line,
                "the value of << must be a map or a list of maps",
            ));
        };
        entries.extend(merged.iter().map(|entry| Entry {
            is_merged: true,
            ..entry.clone()
        }));
    }
    Ok(())
}

/// In Go the later entry wins, even a merged one over the map's own. Only duplicates among its own
/// entries stay.
fn without_overridden(entries: Vec<Entry>) -> Vec<Entry> {
    let mut winner_is_merged = BTreeMap::new();
    let mut kept = Vec::new();
    for entry in entries.into_iter().rev() {
        match winner_is_merged.get(&entry.key) {
            None => _ = winner_is_merged.insert(entry.key.clone(), entry.is_merged),
            Some(false) if !entry.is_merged => {}
            Some(_) => continue,
        }
        kept.push(entry);
    }

    kept.reverse();
    // Own keys first: the hash of a static pod depends on the order.
    kept.sort_by_key(|entry| entry.is_merged);
    kept
}
