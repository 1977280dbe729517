//! Label and field selectors.

use std::collections::BTreeSet;

use kontiki_encodings::labels::{LabelTerm, LabelTest};
use serde_json::Value;

pub use crate::limits::SELECTOR_TERMS_MAX;
use crate::status::ApiError;
use crate::typed::meta_v1;

/// Requirements such as `k=v`, `k in (a,b)` and `!k`, which must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LabelSelector(Vec<LabelTerm>);

/// Requirements `k=v` and `k!=v` on a kind's selectable fields, which must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector(Vec<FieldTerm>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct FieldTerm {
    field: String,
    equal: bool,
    value: String,
}

impl LabelSelector {
    /// # Errors
    /// 400 for a syntax error.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let mut terms = Vec::new();
        for term in within_limit(split_terms(text))? {
            terms.push(label_term(term).ok_or_else(|| unparsable(text, term))?);
        }
        Ok(Self(terms))
    }

    /// Reads a `LabelSelector` object. `None` if it is invalid.
    pub fn of_object(selector: impl serde::Serialize) -> Option<Self> {
        let selector = serde_json::to_value(selector).ok()?;
        let text = syntax(&selector);
        let terms = split_terms(&text).into_iter().map(label_term);
        terms.collect::<Option<_>>().map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A label that every selected object has, with its possible values. An index can use it to
    /// find the objects.
    pub fn pinned(&self) -> Option<(&str, &BTreeSet<String>)> {
        self.all_pinned().min_by_key(|(_, values)| values.len())
    }

    /// All labels that every selected object has, with their possible values.
    pub fn all_pinned(&self) -> impl Iterator<Item = (&str, &BTreeSet<String>)> {
        self.0.iter().filter_map(|term| match &term.test {
            LabelTest::In(values) => Some((term.key.as_str(), values)),
            _ => None,
        })
    }

    /// `value_of` looks up a label.
    pub fn matches<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0.iter().all(|term| term.matches(value_of(&term.key)))
    }
}

/// The selector in selector syntax, sorted by key: `a=b,c in (v,w),!d`.
pub fn syntax(selector: &Value) -> String {
    let selector = meta_v1::LabelSelector::of(selector);
    let equal = selector
        .match_labels()
        .iter()
        .map(|(key, value)| (key, format!("{key}={value}")));
    let listed = selector.match_expressions().iter().map(|requirement| {
        let key = requirement.key();
        let mut values: Vec<&str> = requirement.values().iter().collect();
        values.sort_unstable();
        let values = values.join(",");
        let shown = match requirement.operator() {
            "In" => format!("{key} in ({values})"),
            "NotIn" => format!("{key} notin ({values})"),
            "DoesNotExist" => format!("!{key}"),
            _ => key.to_owned(),
        };
        (key, shown)
    });

    let mut parts: Vec<(&str, String)> = equal.chain(listed).collect();
    parts.sort_by_key(|(key, _)| *key);
    parts
        .into_iter()
        .map(|(_, shown)| shown)
        .collect::<Vec<_>>()
        .join(",")
}

/// Bounded, because a list evaluates every term for every object.
fn within_limit(terms: Vec<&str>) -> Result<Vec<&str>, ApiError> {
    if terms.len() > SELECTOR_TERMS_MAX {
        Err(ApiError::bad_request(format!(
            "a selector has at most {} terms",
            SELECTOR_TERMS_MAX
        )))
    } else {
        Ok(terms)
    }
}

fn unparsable(text: &str, term: &str) -> ApiError {
    ApiError::bad_request(format!(
        "unable to parse requirement: {term:?} in label selector {text:?}"
    ))
}

/// Splits at commas outside parentheses.
fn split_terms(text: &str) -> Vec<&str> {
    if text.trim().is_empty() {
        return Vec::new();
    }

    let mut terms = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }

    terms.push(&text[start..]);
    terms.into_iter().map(str::trim).collect()
}

fn label_term(term: &str) -> Option<LabelTerm> {
    let make = |key: &str, test| {
        let key = key.trim();
        kontiki_encodings::names::qualified_name(key)
            .is_none()
            .then(|| LabelTerm {
                key: key.to_owned(),
                test,
            })
    };

    if let Some(key) = term.strip_prefix('!') {
        return make(key, LabelTest::Absent);
    }
    if let Some(open) = term.find('(') {
        let list = term[open + 1..]
            .strip_suffix(')')?
            .split(',')
            .map(label_value)
            .collect::<Option<_>>()?;
        let mut words = term[..open].split_whitespace();
        let key = words.next()?;
        let operator = words.next()?;
        if words.next().is_some() {
            return None;
        }
        return match operator {
            "in" => make(key, LabelTest::In(list)),
            "notin" => make(key, LabelTest::NotIn(list)),
            _ => None,
        };
    }

    // `!=` and `==` contain `=`, so they come first.
    if let Some((key, value)) = term.split_once("!=") {
        return make(key, LabelTest::NotIn([label_value(value)?].into()));
    }
    if let Some((key, value)) = term.split_once("==").or_else(|| term.split_once('=')) {
        return make(key, LabelTest::In([label_value(value)?].into()));
    }
    if let Some((key, value)) = term.split_once('>') {
        return make(key, LabelTest::Greater(value.trim().parse().ok()?));
    }
    if let Some((key, value)) = term.split_once('<') {
        return make(key, LabelTest::Less(value.trim().parse().ok()?));
    }
    make(term, LabelTest::Exists)
}

fn label_value(text: &str) -> Option<String> {
    let text = text.trim();
    kontiki_encodings::names::label_value(text)
        .is_none()
        .then(|| text.to_owned())
}

impl FieldSelector {
    /// # Errors
    /// 400 for a syntax error.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let mut terms = Vec::new();
        for term in within_limit(split_escaped(text))? {
            if term.is_empty() {
                continue;
            }
            let Some((field, equal, value)) = split_operator(term) else {
                let why = format!("invalid selector: '{text}'; can't understand '{term}'");
                return Err(ApiError::bad_request(why));
            };
            terms.push(FieldTerm {
                field: field.trim().to_owned(),
                equal,
                value: unescape(value),
            });
        }
        Ok(Self(terms))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The selected fields.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|t| t.field.as_str())
    }

    /// The value that an equality requires for `field`, if any.
    pub fn pinned(&self, field: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|t| t.equal && t.field == field)
            .map(|t| t.value.as_str())
    }

    /// `value_of` looks up a field. Unknown fields are empty.
    pub fn matches<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0
            .iter()
            .all(|t| (value_of(&t.field).unwrap_or_default() == t.value) == t.equal)
    }
}

/// Splits at unescaped commas.
fn split_escaped(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    terms.push(&text[start..]);
    terms
}

/// The field, whether it must be equal, and the value. As upstream, splits at the first operator.
fn split_operator(term: &str) -> Option<(&str, bool, &str)> {
    let (before, after) = term.split_once('=')?;
    Some(match before.strip_suffix('!') {
        Some(field) => (field, false, after),
        None => (before, true, after.strip_prefix('=').unwrap_or(after)),
    })
}

fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        out.push(if c == '\\' {
            chars.next().unwrap_or('\\')
        } else {
            c
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(selector: &str, labels: &[(&str, &str)]) -> bool {
        let selector = LabelSelector::parse(selector).unwrap();
        selector.matches(|key| labels.iter().find(|(k, _)| *k == key).map(|(_, v)| *v))
    }

    #[test]
    fn label_selectors_match_as_in_kubernetes() {
        let web = [("app", "web"), ("tier", "1")];
        for (selector, expected) in [
            ("", true),
            ("app=web", true),
            ("app==web,tier=1", true),
            ("app=web, tier=2", false),
            ("app!=web", false),
            ("other!=x", true),
            ("app in (web, db)", true),
            ("app notin (web,db)", false),
            ("other notin (a)", true),
            ("app", true),
            ("!app", false),
            ("!other", true),
            ("tier>0", true),
            ("tier<1", false),
            ("app=", false),
        ] {
            assert_eq!(labels(selector, &web), expected, "{selector}");
        }
        let longest = ["!a"; SELECTOR_TERMS_MAX].join(",");
        assert!(labels(&longest, &web));

        for wrong in [
            &*format!("{longest},a"),
            ",",
            "a,",
            "a, ,b",
            "app in web",
            "a b",
            "app=a b",
            "=x",
            "app like (a)",
        ] {
            assert_eq!(
                LabelSelector::parse(wrong).unwrap_err().code,
                400,
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_set_holds_only_label_values() {
        assert!(labels("app in (web,)", &[("app", "")]));

        for wrong in [
            "app in (a b)",
            "app notin (a,-)",
            "app in ((a),b)",
            "app in (a) b in (c)",
        ] {
            assert_eq!(
                LabelSelector::parse(wrong).unwrap_err().code,
                400,
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_field_ends_at_the_first_operator() {
        for (selector, value) in [
            ("f=a!=b", "a!=b"),
            ("f=a==b", "a==b"),
            ("f==a=b", "a=b"),
            (r"f=\==", "=="),
        ] {
            assert_eq!(
                FieldSelector::parse(selector).unwrap().pinned("f"),
                Some(value),
                "{selector}"
            );
        }
    }

    #[test]
    fn field_selectors_match_and_pin_values() {
        let selector =
            FieldSelector::parse("spec.nodeName=n1,status.phase!=Failed,x=a\\,b").unwrap();
        assert_eq!(selector.pinned("spec.nodeName"), Some("n1"));

        let matches = |phase: &'static str| {
            selector.matches(|field| match field {
                "spec.nodeName" => Some("n1"),
                "status.phase" => Some(phase),
                "x" => Some("a,b"),
                _ => None,
            })
        };
        assert!(matches("Running"));
        assert!(!matches("Failed"));
        assert_eq!(FieldSelector::parse("nonsense").unwrap_err().code, 400);
    }

    #[test]
    fn the_limit_for_queries_does_not_invalidate_an_object() {
        let term = serde_json::json!({"key": "a", "operator": "Exists"});
        let object = serde_json::json!({"matchExpressions": vec![term; SELECTOR_TERMS_MAX + 1]});
        assert!(!LabelSelector::of_object(object).unwrap().matches(|_| None));
    }
}
