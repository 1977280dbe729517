//! Columns of the server-side Table.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

use kontiki_schema::typed;
use serde_json::Value;

use super::age;

/// A column of the server-side Table. Priority 0 is always shown, 1 only with `-o wide`.
#[derive(Debug)]
pub struct Column {
    pub name: Cow<'static, str>,
    /// `string`, `integer`, `date`.
    pub kind: Cow<'static, str>,
    /// `name` for the name column, otherwise empty.
    pub format: Cow<'static, str>,
    pub description: Cow<'static, str>,
    pub priority: i32,
}

impl Column {
    const fn new(
        name: &'static str,
        kind: &'static str,
        description: &'static str,
        priority: i32,
    ) -> Self {
        Self {
            name: Cow::Borrowed(name),
            kind: Cow::Borrowed(kind),
            format: Cow::Borrowed(""),
            description: Cow::Borrowed(description),
            priority,
        }
    }

    /// A text column.
    pub const fn text(name: &'static str, description: &'static str) -> Self {
        Self::new(name, "string", description, 0)
    }

    /// A numeric column.
    pub const fn number(name: &'static str, description: &'static str) -> Self {
        Self::new(name, "integer", description, 0)
    }

    /// A text column shown only with `-o wide`.
    pub const fn wide(name: &'static str, description: &'static str) -> Self {
        Self::new(name, "string", description, 1)
    }
}

pub const NAME_COLUMN: Column = Column {
    name: Cow::Borrowed("Name"),
    kind: Cow::Borrowed("string"),
    format: Cow::Borrowed("name"),
    description: Cow::Borrowed("Name of the object."),
    priority: 0,
};

const CREATION_TIMESTAMP: &str = "When the object was created.";

pub const AGE_COLUMN: Column = Column::text("Age", CREATION_TIMESTAMP);

/// Columns of kinds that define none.
pub static DEFAULT_COLUMNS: [Column; 2] = [NAME_COLUMN, AGE_COLUMN];

/// Columns of kinds for which upstream prints the creation time instead of an age.
pub static CREATED_AT_COLUMNS: [Column; 2] = [
    NAME_COLUMN,
    Column::new("Created At", "date", CREATION_TIMESTAMP, 0),
];

/// The cells of [`CREATED_AT_COLUMNS`].
pub fn created_at_cells(object: &Value) -> Vec<Value> {
    vec![
        name_cell(object),
        typed::metadata(object).creation_timestamp().into(),
    ]
}

static PUBLISHED: LazyLock<HashMap<&str, Vec<Column>>> =
    LazyLock::new(|| parse(include_str!("columns.txt")));

/// The columns of a kind in `columns.txt`.
///
/// # Panics
/// If it has none.
pub fn published(kind: &str) -> &'static [Column] {
    PUBLISHED
        .get(kind)
        .unwrap_or_else(|| panic!("{kind} is in columns.txt"))
}

fn parse(text: &'static str) -> HashMap<&'static str, Vec<Column>> {
    let mut columns = HashMap::new();
    let mut kind = "";
    for line in text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        match line.strip_prefix(' ') {
            None => kind = line,
            Some(column) => columns
                .entry(kind)
                .or_insert_with(Vec::new)
                .push(parse_column(column)),
        }
    }
    columns
}

fn parse_column(line: &'static str) -> Column {
    let words: Vec<&str> = line.splitn(4, '|').collect();
    match words.as_slice() {
        ["Name"] => NAME_COLUMN,
        ["Age"] => AGE_COLUMN,
        [name, kind, priority, description] => {
            let (kind, format) = kind.split_once('/').unwrap_or((kind, ""));
            Column {
                name: Cow::Borrowed(name),
                kind: Cow::Borrowed(kind),
                format: Cow::Borrowed(format),
                description: Cow::Owned(description.replace("\\n", "\n")),
                priority: i32::from(*priority == "1"),
            }
        }
        _ => panic!("not a column: {line}"),
    }
}

pub fn name_cell(object: &Value) -> Value {
    typed::metadata(object).name().into()
}

/// The age of the object, such as `5s` or `2d5h`.
pub fn age_cell(object: &Value, now: &str) -> Value {
    let created = typed::metadata(object)
        .creation_timestamp()
        .unwrap_or_default();
    age::since(created, now).into()
}
