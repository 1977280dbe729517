//! Writes a message as JSON, in a random one of the spellings that etcd takes for it.

use base64::Engine as _;
use base64::prelude::{
    BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD,
};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::differences::Oddity;

#[derive(Clone, Debug)]
pub enum Value {
    Integer(i64),
    Bool(bool),
    Bytes(Vec<u8>),
    Text(&'static str),
    /// A number, and its name.
    Enum(i64, &'static str),
    List(Vec<Value>),
    Message(Fields),
    Null,
}

/// By their names in the `.proto` files.
pub type Fields = Vec<(&'static str, Value)>;

/// Fields that no message has. Case matters.
const UNKNOWN: &[&str] = &[
    r#""KEY":"eA==""#,
    r#""ttl":5"#,
    r#""":null"#,
    r#""@type":"a""#,
    r#""[a.b]":1e999"#,
    r#""x":{"key":[1,"}\"\\",{}],"key":-0.0}"#,
    r#""é":"\ud83d\ude00""#,
];

/// Returns the same text for the same seed, except for the first field that `oddity` covers.
pub fn spell(message: &Value, seed: u64, oddity: Option<&Oddity>) -> String {
    let random = StdRng::seed_from_u64(seed);
    Speller { random, oddity }.value(message)
}

struct Speller<'a> {
    random: StdRng,
    oddity: Option<&'a Oddity>,
}

impl Speller<'_> {
    fn value(&mut self, value: &Value) -> String {
        match value {
            Value::Integer(number) => {
                let number = self.number(*number);
                self.either(format!("\"{number}\""), number)
            }
            Value::Bool(truth) => truth.to_string(),
            Value::Bytes(bytes) => self.bytes(bytes),
            Value::Text(text) => self.string(text),
            Value::Enum(number, name) => {
                let number = self.number(*number);
                let name = self.string(name);
                self.either(name, number)
            }
            Value::List(elements) => {
                let elements = elements.iter().map(|element| self.value(element)).collect();
                format!("[{}]", self.join(elements))
            }
            Value::Message(fields) => self.message(fields),
            Value::Null => "null".to_owned(),
        }
    }

    fn message(&mut self, fields: &Fields) -> String {
        let mut fields: Vec<_> = fields.iter().collect();
        fields.shuffle(&mut self.random);

        let mut texts: Vec<_> = fields
            .iter()
            .map(|(name, value)| self.field(name, value))
            .collect();
        if self.random.random_ratio(1, 8) {
            let position = self.random.random_range(0..=texts.len());
            texts.insert(position, self.pick(UNKNOWN).to_owned());
        }
        format!("{{{}}}", self.join(texts))
    }

    fn field(&mut self, name: &str, value: &Value) -> String {
        let mut text = self.value(value);
        if let Some(odd) = self.oddity.and_then(|oddity| (oddity.spell)(name, value)) {
            self.oddity = None;
            text = odd;
        }

        let name = self.either(name.to_owned(), camel_case(name));
        format!(
            "{}{}:{}{text}",
            self.string(&name),
            self.space(),
            self.space()
        )
    }

    fn number(&mut self, number: i64) -> String {
        let sign = if number < 0 { "-" } else { "" };
        let digits = number.unsigned_abs().to_string();
        let (first, rest) = digits.split_at(1);

        match self.random.random_range(0..10) {
            0 => format!("{number}.0"),
            1 => format!("{number}E0"),
            2 => format!("{sign}{first}.{rest}0e+{}", rest.len()),
            3 if number == 0 => "-0".to_owned(),
            3 => format!("{number}00e-2"),
            _ => number.to_string(),
        }
    }

    fn bytes(&mut self, bytes: &[u8]) -> String {
        let engines = [
            &BASE64_STANDARD,
            &BASE64_STANDARD,
            &BASE64_STANDARD_NO_PAD,
            &BASE64_URL_SAFE,
            &BASE64_URL_SAFE_NO_PAD,
        ];
        let mut text = self.pick(&engines).encode(bytes);

        // etcd tells by the length whether there is padding, and counts line breaks too.
        if self.random.random_ratio(1, 8) {
            let position = self.random.random_range(0..=text.len());
            text.insert_str(position, "\r\n\n\n");
        }
        self.string(&text)
    }

    fn string(&mut self, text: &str) -> String {
        let json = serde_json::to_string(text).unwrap();
        match self.random.random_range(0..12) {
            0 => json.replace('/', "\\/"),
            1 if text.len() < 20 => {
                let escapes: String = text
                    .encode_utf16()
                    .map(|unit| format!("\\u{unit:04X}"))
                    .collect();
                format!("\"{escapes}\"")
            }
            _ => json,
        }
    }

    fn join(&mut self, texts: Vec<String>) -> String {
        let comma = format!("{},{}", self.space(), self.space());
        format!("{}{}{}", self.space(), texts.join(&comma), self.space())
    }

    fn space(&mut self) -> &'static str {
        self.pick(&["", "", "", "", "", " ", "\n", "\r\n\t"])
    }

    fn either(&mut self, one: String, other: String) -> String {
        if self.random.random() { one } else { other }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut name = words.next().unwrap().to_owned();
    for word in words {
        name += &word[..1].to_uppercase();
        name += &word[1..];
    }
    name
}
