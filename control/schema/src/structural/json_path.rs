//! kubectl's JSONPath, as far as printer columns use it:
//! `.status.conditions[?(@.type=="Ready")].status`.

use std::cmp::Ordering;

use serde_json::Value;

use crate::limits;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// `.*`.
    Children,
    /// `[1]`, `[-1]`, `[*]` or `[from:to:by]`.
    Slice {
        from: i64,
        to: Option<i64>,
        by: usize,
    },
    /// `..`.
    Descendants,
    /// `['a','b']`.
    Union(Vec<JsonPath>),
    Filter {
        left: JsonPath,
        right: Option<(Comparison, JsonPath)>,
    },
    /// A literal in a filter.
    Literal(Value),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

type Found<'v> = Vec<&'v Value>;

/// What an evaluation may still cost. Unions and filters multiply the work, so a short path can ask
/// for a lot.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, cost: usize) -> Option<()> {
        let left = self.0.checked_sub(cost);
        self.0 = left.unwrap_or(0);
        left.map(drop)
    }
}

impl JsonPath {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut steps = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let (step, after) = match first {
                ' ' | '@' | '$' => (None, &rest[1..]),
                '.' if rest.starts_with("..") => {
                    if steps.last() == Some(&Step::Descendants) {
                        return None;
                    }
                    steps.push(Step::Descendants);
                    let after = &rest[2..];
                    let has_name = after.starts_with(|c: char| c.is_alphanumeric() || c == '_');
                    if has_name {
                        field(after)
                    } else {
                        (None, after)
                    }
                }
                '.' => field(&rest[1..]),
                '[' if rest.starts_with("[?(") => filter(&rest[3..])?,
                '[' => {
                    let (inner, after) = rest[1..].split_once(']')?;
                    steps.extend(brackets(inner)?);
                    (None, after)
                }
                '"' | '\'' => {
                    let (literal, after) = quoted(&rest[1..], first)?;
                    (Some(Step::Literal(literal.into())), after)
                }
                '+' | '-' | '0'..='9' => {
                    let end = rest[1..]
                        .find(|c: char| !c.is_ascii_digit() && c != '.')
                        .map_or(rest.len(), |at| at + 1);
                    (
                        Some(Step::Literal(
                            serde_json::from_str(rest[..end].trim_start_matches('+')).ok()?,
                        )),
                        &rest[end..],
                    )
                }
                _ => {
                    let flag = ["true", "false"]
                        .into_iter()
                        .find(|flag| rest.starts_with(flag))?;
                    (
                        Some(Step::Literal((flag == "true").into())),
                        &rest[flag.len()..],
                    )
                }
            };
            steps.extend(step);
            rest = after;
        }
        Some(Self(steps))
    }

    /// The first value found.
    pub(super) fn first<'v>(&'v self, value: &'v Value) -> Option<&'v Value> {
        let mut budget = Budget(limits::COLUMN_COST_MAX);
        let found = self.find(&[value], &mut budget)?;

        // A filter that only tests for existence ignores failures, including that of the budget.
        budget.spend(1)?;
        found.first().copied()
    }

    /// `None` if the path does not fit the value, finds too much or costs too much.
    fn find<'v>(&'v self, from: &[&'v Value], budget: &mut Budget) -> Option<Found<'v>> {
        budget.spend(from.len() + self.0.len())?;

        self.0.iter().try_fold(from.to_vec(), |found, step| {
            let mut next = Vec::new();
            match step {
                Step::Union(paths) => {
                    for path in paths {
                        next.extend(path.find(&found, budget)?);
                    }
                }
                _ => {
                    for value in found {
                        let count_before = next.len();
                        step.apply(value, &mut next, budget)?;
                        budget.spend(1 + next.len() - count_before)?;
                    }
                }
            }
            (next.len() <= limits::COLUMN_VALUES_MAX).then_some(next)
        })
    }
}

impl Step {
    fn apply<'v>(
        &'v self,
        value: &'v Value,
        next: &mut Found<'v>,
        budget: &mut Budget,
    ) -> Option<()> {
        match self {
            Self::Field(name) => {
                budget.spend(name.len())?;
                next.extend(value.get(name));
            }
            Self::Children => next.extend(children(value)),
            Self::Descendants => descendants(value, next, budget)?,
            Self::Literal(literal) => next.push(literal),
            Self::Slice { .. } | Self::Filter { .. } if value.is_null() => {}
            Self::Slice { from, to, by } => {
                let items = value.as_array()?;
                let count = i64::try_from(items.len()).ok()?;
                let absolute = |at: i64| if at < 0 { at + count } else { at };
                let from = absolute(*from);
                let to = to.map_or(count, absolute);
                if from != to {
                    let items =
                        items.get(usize::try_from(from).ok()?..usize::try_from(to).ok()?)?;
                    next.extend(items.iter().step_by(*by));
                }
            }
            Self::Filter { left, right } => {
                for item in value.as_array()? {
                    budget.spend(1)?;
                    if is_selected(item, left, right.as_ref(), budget)? {
                        next.push(item);
                    }
                }
            }
            // Handled by `find`.
            Self::Union(_) => {}
        }
        Some(())
    }
}

fn children(value: &Value) -> Box<dyn Iterator<Item = &Value> + '_> {
    match value {
        Value::Array(items) => Box::new(items.iter()),
        Value::Object(map) => Box::new(map.values()),
        _ => Box::new(std::iter::empty()),
    }
}

/// The value and all in it that have parts.
fn descendants<'v>(value: &'v Value, next: &mut Found<'v>, budget: &mut Budget) -> Option<()> {
    budget.spend(1)?;

    let mut parts = children(value).peekable();
    if parts.peek().is_some() {
        next.push(value);
    }
    if next.len() > limits::COLUMN_VALUES_MAX {
        return None;
    }
    parts.try_for_each(|part| descendants(part, next, budget))
}

fn is_selected(
    item: &Value,
    left: &JsonPath,
    right: Option<&(Comparison, JsonPath)>,
    budget: &mut Budget,
) -> Option<bool> {
    let Some((comparison, right)) = right else {
        return Some(
            left.find(&[item], budget)
                .is_some_and(|found| !found.is_empty()),
        );
    };
    let left = left.find(&[item], budget)?;
    let right = right.find(&[item], budget)?;

    match (left.as_slice(), right.as_slice()) {
        ([], _) | (_, []) => Some(false),
        ([left], [right]) => {
            let size = |value: &Value| value.as_str().map_or(0, str::len);
            budget.spend(size(left).min(size(right)))?;
            comparison.holds(left, right)
        }
        _ => None,
    }
}

impl Comparison {
    /// `None` for values of different types.
    fn holds(self, left: &Value, right: &Value) -> Option<bool> {
        let order = match (left, right) {
            (Value::String(a), Value::String(b)) => a.cmp(b),
            (Value::Number(a), Value::Number(b)) => a.as_f64()?.partial_cmp(&b.as_f64()?)?,
            (Value::Bool(a), Value::Bool(b)) if matches!(self, Self::Equal | Self::NotEqual) => {
                a.cmp(b)
            }
            _ => return None,
        };

        Some(match self {
            Self::Equal => order == Ordering::Equal,
            Self::NotEqual => order != Ordering::Equal,
            Self::Less => order == Ordering::Less,
            Self::LessOrEqual => order != Ordering::Greater,
            Self::Greater => order == Ordering::Greater,
            Self::GreaterOrEqual => order != Ordering::Less,
        })
    }
}

/// Reads what follows a `.`: a name, in which `\` escapes a character, or `*`.
fn field(text: &str) -> (Option<Step>, &str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    let end = loop {
        match chars.next() {
            None => break text.len(),
            Some((_, '\\')) => name.extend(chars.next().map(|(_, c)| c)),
            Some((at, c)) if " \t\r\n.,[]$@{}".contains(c) => break at,
            Some((_, c)) => name.push(c),
        }
    };
    let step = if name == "*" {
        Step::Children
    } else {
        Step::Field(name)
    };
    (Some(step), &text[end..])
}

/// Reads the text between `[` and `]`.
fn brackets(text: &str) -> Option<Vec<Step>> {
    if text.contains(',') {
        let paths = text
            .split(',')
            .map(|part| Some(JsonPath(brackets(part.trim_matches(' '))?)));
        return Some(vec![Step::Union(paths.collect::<Option<_>>()?)]);
    }
    if let Some(name) = text
        .strip_prefix('\'')
        .and_then(|text| text.strip_suffix('\''))
    {
        return JsonPath::parse(&format!(".{name}")).map(|path| path.0);
    }
    if text == "*" {
        return Some(vec![Step::Slice {
            from: 0,
            to: None,
            by: 1,
        }]);
    }

    let number = |text: &str| {
        if text.is_empty() {
            Some(None)
        } else {
            text.parse::<i64>().ok().map(Some)
        }
    };
    let mut parts = text.split(':');
    let from = number(parts.next()?)?.unwrap_or(0);
    let to = match parts.next() {
        // `[-1]` is the last item, up to the end.
        None if from == -1 => None,
        None => Some(from.saturating_add(1)),
        Some(to) => number(to)?,
    };
    let by = parts.next().map_or(Some(None), number)?.unwrap_or(1);
    let by = usize::try_from(by).ok().filter(|by| *by > 0)?;
    parts
        .next()
        .is_none()
        .then_some(vec![Step::Slice { from, to, by }])
}

/// Reads what follows a `[?(`.
fn filter(text: &str) -> Option<(Option<Step>, &str)> {
    // A `)` inside quotes does not end the filter.
    let mut quote = None;
    let end = text.char_indices().find_map(|(at, c)| {
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), c) if c == open && !text[..at].ends_with('\\') => quote = None,
            (None, ')') => return Some(at),
            _ => {}
        }
        None
    })?;

    let condition = &text[..end];
    let after = text[end + 1..].strip_prefix(']')?;
    let is_operator = |c: char| "!<>=".contains(c);
    // Without an operator, the filter tests that the path exists.
    let Some(start) = condition.find(is_operator).filter(|start| *start > 0) else {
        return Some((
            Some(Step::Filter {
                left: JsonPath::parse(condition)?,
                right: None,
            }),
            after,
        ));
    };

    let right = condition[start..].trim_start_matches(is_operator);
    let comparison = match &condition[start..condition.len() - right.len()] {
        "==" => Comparison::Equal,
        "!=" => Comparison::NotEqual,
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        ">=" => Comparison::GreaterOrEqual,
        _ => return None,
    };
    let right = Some((comparison, JsonPath::parse(right)?));
    Some((
        Some(Step::Filter {
            left: JsonPath::parse(&condition[..start])?,
            right,
        }),
        after,
    ))
}

fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut literal = String::new();
    let mut chars = text.char_indices();
    loop {
        match chars.next()? {
            (_, '\\') => literal.push(chars.next()?.1),
            (at, c) if c == quote => return Some((literal, &text[at + 1..])),
            (_, c) => literal.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_match_is_found() {
        let object = json!({
            "metadata": {"annotations": {"example.com/x": "dotted"}},
            "status": {
                "conditions": [{"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True", "n": 3}],
                "hosts": ["a", "b", "c"],
            },
        });
        for (path, expected) in [
            (
                r#".status.conditions[?(@.type=="Ready")].status"#,
                Some(json!("True")),
            ),
            (
                r#".status.conditions[?(@.type == 'Ready')].status"#,
                Some(json!("True")),
            ),
            (".status.conditions[?(@.n>2)].type", Some(json!("Ready"))),
            (".status.conditions[?(@.n)].type", Some(json!("Ready"))),
            (".status.conditions[?(@.type==\"None\")].status", None),
            (
                r".metadata.annotations.example\.com/x",
                Some(json!("dotted")),
            ),
            (
                r".metadata.annotations['example\.com/x']",
                Some(json!("dotted")),
            ),
            (".status.hosts[-1]", Some(json!("c"))),
            (".status.hosts[-2]", Some(json!("b"))),
            (".status.hosts[1:]", Some(json!("b"))),
            (".status.hosts[*]", Some(json!("a"))),
            (".status.hosts[5]", None),
            (".status.hosts[9223372036854775807]", None),
            (".status['none','hosts']", Some(json!(["a", "b", "c"]))),
            (".status..n", Some(json!(3))),
            (".status.none.deeper", None),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|| panic!("{path} should be valid"));
            assert_eq!(parsed.first(&object).cloned(), expected, "{path}");
        }
        for invalid in [".a[b]", ".a[?(@.b]", ".a....b", "{.a}"] {
            assert_eq!(JsonPath::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_path_that_costs_too_much_finds_nothing() {
        let object = json!([[vec![0; 1000]]]);
        let repeated = |count: usize| format!("[{}]", vec!["0"; count].join(","));
        let finds = |path: String| JsonPath::parse(&path).unwrap().first(&object).is_some();

        // Each finds few values, but visits the innermost list once for each member of the union.
        for rest in ["..", "[?(@..)]", "[?(@[*])]"] {
            assert!(finds(format!("{}{rest}", repeated(10))), "{rest}");
            assert!(!finds(format!("{}{rest}", repeated(2000))), "{rest}");
        }

        // Without a budget, these two unions would collect a billion values.
        assert!(!finds(format!("{}{}", repeated(10_000), repeated(100_000))));
    }
}
