//! Checks a stored object in one pass over its text, without building it in memory.
//!
//! Every server caches every write, and parsing an object only to encode it again would cost each
//! of them as much as handling the request. This pass accepts only what the API server itself
//! writes: compact JSON with sorted metadata. For anything else it gives up, and [`super::parse`]
//! and [`super::check_types`] decide. So it may refuse too much, but must never accept what they
//! refuse.

use serde_json::{Map, Value};

use super::{RESERVED_KEY, is_text_of};
use crate::limits::SERVED_DEPTH_MAX;
use crate::table::{Element, Field, Message, Shape, Table};

/// A stored object that clients can decode as it is.
#[derive(Debug, PartialEq)]
pub struct Outline {
    /// An object with only `kind`, `apiVersion`, name, namespace, labels and the wanted fields.
    pub head: Value,
    /// Where `,"resourceVersion":"…"` belongs in the text.
    pub version_at: usize,
}

/// `wanted` are paths such as `spec.nodeName`. Only their first two names count. `None` if the text
/// is unusual in any way.
pub fn outline(message: &Message, json: &[u8], wanted: &[impl AsRef<str>]) -> Option<Outline> {
    let mut scanner = Scanner {
        text: str::from_utf8(json).ok()?,
        at: 0,
        depth: 0,
    };
    let mut head = Map::new();
    let mut version_at = None;
    let mut seen = Seen::default();

    scanner.members(|scanner, name| {
        let start = scanner.at;
        if let "kind" | "apiVersion" = name {
            return head
                .insert(name.to_owned(), scanner.plain()?.into())
                .is_none()
                .then_some(());
        }

        let field = seen.field(message, name)?;
        let below = wanted
            .iter()
            .filter_map(|path| path.as_ref().strip_prefix(name)?.strip_prefix('.'));
        let part = match (field.shape, field.element) {
            _ if wanted.iter().any(|path| path.as_ref() == name) => {
                scanner.field(field).and_then(|()| scanner.parsed(start))?
            }
            (Shape::One, Element::Message(id)) if name == "metadata" => {
                scanner.metadata(Table::get().message(id), &mut version_at)?
            }
            (Shape::One, Element::Message(id)) if below.clone().next().is_some() => {
                let names: Vec<_> = below.filter_map(|path| path.split('.').next()).collect();
                scanner.part(Table::get().message(id), &names)?
            }
            _ => return scanner.field(field),
        };
        head.insert(name.to_owned(), part);
        Some(())
    })?;

    (scanner.at == json.len()).then_some(Outline {
        head: head.into(),
        version_at: version_at?,
    })
}

/// The fields of one object so far. A repeated one is unusual.
#[derive(Default)]
struct Seen(u128);

impl Seen {
    fn field<'m>(&mut self, message: &'m Message, name: &str) -> Option<&'m Field> {
        let position = message.position(name)?;
        let bit = 1_u128
            .checked_shl(u32::try_from(position).ok()?)
            .filter(|bit| self.0 & bit == 0)?;
        self.0 |= bit;
        Some(&message.fields()[position])
    }
}

struct Scanner<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
}

/// Values, by their types.
impl Scanner<'_> {
    fn metadata(&mut self, message: &Message, version_at: &mut Option<usize>) -> Option<Value> {
        let mut kept = Map::new();
        let mut previous = "";
        self.members(|scanner, name| {
            let start = scanner.at;
            (previous < name && name != "resourceVersion").then_some(())?;
            previous = name;

            scanner.field(message.field(name)?)?;
            if name < "resourceVersion" {
                *version_at = Some(scanner.at);
            }
            if let "name" | "namespace" | "labels" = name {
                kept.insert(name.to_owned(), scanner.parsed(start)?);
            }
            Some(())
        })?;
        Some(kept.into())
    }

    /// Checks a message, and returns those of its fields that are `wanted`.
    fn part(&mut self, message: &Message, wanted: &[&str]) -> Option<Value> {
        let mut kept = Map::new();
        let mut seen = Seen::default();
        self.members(|scanner, name| {
            let start = scanner.at;
            scanner.field(seen.field(message, name)?)?;
            if wanted.contains(&name) {
                kept.insert(name.to_owned(), scanner.parsed(start)?);
            }
            Some(())
        })?;
        Some(kept.into())
    }

    fn parsed(&self, start: usize) -> Option<Value> {
        serde_json::from_str(&self.text[start..self.at]).ok()
    }

    fn field(&mut self, field: &Field) -> Option<()> {
        if self.eat("null") {
            return Some(());
        }
        let list = |scanner: &mut Self| scanner.items(|scanner| scanner.element(field.element));
        match field.shape {
            Shape::One => self.element(field.element),
            Shape::List => list(self),
            Shape::Map => self.members(|scanner, _| scanner.element(field.element)),
            Shape::MapOfLists => self.members(|scanner, _| list(scanner)),
        }
    }

    fn element(&mut self, element: Element) -> Option<()> {
        match element {
            Element::Message(id) => {
                let message = Table::get().message(id);
                let mut seen = Seen::default();
                self.members(|scanner, name| scanner.field(seen.field(message, name)?))
            }
            Element::IntOrString if self.peek() != Some(b'"') => self.element(Element::Int32),
            Element::String | Element::IntOrString => self.string().map(drop),
            Element::Int32 => i32::try_from(self.integer()?).ok().map(drop),
            Element::Int64 | Element::Double => self.integer().map(drop),
            Element::Bool => (self.eat("true") || self.eat("false")).then_some(()),
            Element::Bytes | Element::Quantity | Element::Time | Element::MicroTime => {
                is_text_of(element, self.plain()?).then_some(())
            }
            Element::Raw | Element::Fields | Element::SchemaOr(..) => self.any(),
        }
    }

    fn any(&mut self) -> Option<()> {
        match self.peek()? {
            b'{' => self.members(|scanner, _| scanner.any()),
            b'[' => self.items(Self::any),
            b'"' => self.string().map(drop),
            _ if self.eat("null") || self.eat("true") || self.eat("false") => Some(()),
            _ => self.integer().map(drop),
        }
    }
}

/// JSON's syntax, without white space, fractions and `\u`.
impl<'a> Scanner<'a> {
    /// `value` gets each key as it is written, and reads its value.
    fn members(&mut self, mut value: impl FnMut(&mut Self, &'a str) -> Option<()>) -> Option<()> {
        self.sequence("{", "}", |scanner| {
            let key = scanner.string()?;
            (key != RESERVED_KEY && scanner.eat(":")).then_some(())?;
            value(scanner, key)
        })
    }

    fn items(&mut self, item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.sequence("[", "]", item)
    }

    fn sequence(
        &mut self,
        open: &str,
        close: &str,
        mut next: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.depth += 1;
        (self.depth < SERVED_DEPTH_MAX && self.eat(open)).then_some(())?;
        if !self.eat(close) {
            next(self)?;
            while self.eat(",") {
                next(self)?;
            }
            self.eat(close).then_some(())?;
        }
        self.depth -= 1;
        Some(())
    }

    /// The text between the quotes, with its escapes.
    fn string(&mut self) -> Option<&'a str> {
        self.eat("\"").then_some(())?;
        let start = self.at;
        let bytes = self.text.as_bytes();
        loop {
            self.at += bytes[self.at..]
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?;
            match bytes[self.at..] {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => self.at += 2,
                _ => return None,
            }
        }

        self.at += 1;
        Some(&self.text[start..self.at - 1])
    }

    fn plain(&mut self) -> Option<&'a str> {
        self.string().filter(|text| !text.contains('\\'))
    }

    fn integer(&mut self) -> Option<i64> {
        let start = self.at;
        let is_negative = self.eat("-");
        let first = self.peek()?;
        self.at += self.text[self.at..]
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count();
        let text = &self.text[start..self.at];
        // `-0` is a fraction to the parser, and `01` an error.
        (first != b'0' || (!is_negative && text.len() == 1)).then(|| text.parse().ok())?
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    #[inline]
    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.text.as_bytes()[self.at..].starts_with(token.as_bytes());
        if is_next {
            self.at += token.len();
        }
        is_next
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::stored::{check_types, parse};
    use crate::types::TypeRef;

    const POD: &str = concat!(
        r#"{"kind":"Pod","apiVersion":"v1","metadata":{"creationTimestamp":"2026-01-01T00:00:00Z","generation":10,"#,
        r#""labels":{"a":"b\"é"},"managedFields":[{"fieldsV1":{"k:{\"name\":\"c\"}":{".":[-1,null,true]}}}],"name":"p","#,
        r#""uid":"u"},"spec":{"containers":[{"args":["a\n"],"livenessProbe":{"tcpSocket":{"port":80}},"#,
        r#""resources":{"limits":{"cpu":"1m"}}}],"hostPID":false,"nodeName":"n","priority":2147483647},"status":{}}"#
    );

    fn pod() -> &'static Message {
        Table::get().named("core.v1.Pod").unwrap()
    }

    #[test]
    fn the_head_has_the_names_the_labels_and_what_is_wanted() {
        let Outline { head, version_at } =
            outline(pod(), POD.as_bytes(), &["spec.nodeName.x", "status"]).unwrap();
        let metadata = json!({"labels": {"a": "b\"é"}, "name": "p"});
        let spec = json!({"nodeName": "n"});
        assert_eq!(
            head,
            json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": spec, "status": {}})
        );
        assert!(POD[version_at..].starts_with(r#","uid""#));
    }

    #[test]
    fn whatever_is_accepted_is_what_the_parser_would_write() {
        let deep = format!(
            "{}{},",
            "[".repeat(SERVED_DEPTH_MAX),
            "]".repeat(SERVED_DEPTH_MAX)
        );
        let reserved = format!(r#"{{"{RESERVED_KEY}":"1"}},"#);
        let mut insertions = vec![
            "",
            r#""name":"q","#,
            r#""nodeName":"m","#,
            r#""kind":"Pod","#,
            "null,",
            "1e999,",
        ];
        insertions.extend([
            &*deep,
            &*reserved,
            r"\ud800",
            r"\/",
            r#""resourceVersion":"1","#,
        ]);
        insertions.extend([
            "0", "9", "-", ".", "\"", "\\", "{", "}", "[", "]", ",", ":", " ", "\n", "x",
        ]);
        let mut accepted = 0;
        for (at, removed) in (0..POD.len()).flat_map(|at| [(at, 0), (at, 1)]) {
            for inserted in &insertions {
                let text = [
                    &POD.as_bytes()[..at],
                    inserted.as_bytes(),
                    &POD.as_bytes()[at + removed..],
                ]
                .concat();
                if outline(pod(), &text, &["spec.nodeName"]).is_some() {
                    let shown = String::from_utf8_lossy(&text);
                    let object = parse(&text).unwrap_or_else(|| panic!("{shown}"));
                    assert_eq!(
                        check_types(TypeRef::Message(pod()), &object),
                        Ok(()),
                        "{shown}"
                    );
                    assert_eq!(object.to_string(), shown);
                    accepted += 1;
                }
            }
        }

        assert!(accepted > 1000, "{accepted}");
    }
}
