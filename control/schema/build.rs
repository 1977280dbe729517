//! Generates the accessors of `src/typed.rs` from `src/table.txt`: a module for each API package,
//! a view and a setter for each message, and a method of both for each field.

#![allow(clippy::disallowed_methods, reason = "a build script only does I/O")]

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs, io};

const TABLE: &str = "src/table.txt";
/// Rust's keywords among the names of fields. They get an underscore, as in `k8s-openapi`.
const KEYWORDS: [&str; 5] = ["continue", "enum", "match", "ref", "type"];
/// Plurals of acronyms, in which the last capital does not start a word.
const PLURALS: [(&str, &str); 4] = [
    ("IPs", "Ips"),
    ("CIDRs", "Cidrs"),
    ("URLs", "Urls"),
    ("WWNs", "Wwns"),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={TABLE}");
    let table = fs::read_to_string(TABLE)?;

    let mut modules: BTreeMap<String, String> = BTreeMap::new();
    let mut lines = table
        .lines()
        .filter(|line| !line.starts_with('#'))
        .peekable();
    while let Some(head) = lines.next() {
        let message = head.split(' ').next().unwrap_or(head);
        let (module, name) = view_name(message);
        let code = modules.entry(module).or_default();

        *code += &format!("view!({name}, {name}Setter, {message:?},\n");
        while let Some(field) = lines.next_if(|line| line.starts_with(' ')) {
            *code += &accessor(field);
        }
        *code += ");\n";
    }

    let code: String = modules
        .iter()
        .map(|(name, code)| format!("pub mod {name} {{\n{code}}}\n"))
        .collect();
    let out = env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR");
    fs::write(Path::new(&out).join("typed.rs"), code)
}

/// `core.v1.PodSpec` is `PodSpec` in `core_v1`.
fn view_name(message: &str) -> (String, &str) {
    let (package, name) = message
        .rsplit_once('.')
        .expect("message names include a package");
    (package.replace('.', "_"), name)
}

/// One field as `view!` takes it: `host_ipc "hostIPC": bool => bool,`.
fn accessor(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [name, _tag, type_, flags @ ..] = words.as_slice() else {
        panic!("the schema table has a short line: {line}");
    };

    let is_optional = match *type_ {
        "time" | "microtime" => true,
        "string" | "bool" | "int32" | "int64" => flags.contains(&"pointer"),
        _ => false,
    };
    let result = if is_optional {
        format!("Option<{}>", rust_type(type_))
    } else {
        rust_type(type_)
    };
    let written = written_type(type_);
    format!(
        "    {} {name:?}: {result} => {written},\n",
        snake_case(name)
    )
}

fn rust_type(type_: &str) -> String {
    if let Some(item) = type_.strip_prefix("[]") {
        return format!("super::Items<'a, {}>", rust_type(item));
    }
    if let Some(value) = type_.strip_prefix("{}") {
        return format!("super::Entries<'a, {}>", rust_type(value));
    }

    match type_ {
        "string" | "bytes" | "time" | "microtime" => "&'a str".to_owned(),
        "int32" | "int64" => "i64".to_owned(),
        "bool" => "bool".to_owned(),
        message if message.contains('.') => {
            let (module, name) = view_name(message);
            format!("super::{module}::{name}<'a>")
        }
        _ => "&'a serde_json::Value".to_owned(),
    }
}

/// The parameter of a field's `Setter`.
fn written_type(type_: &str) -> String {
    if let Some(item) = type_.strip_prefix("[]") {
        return format!("Vec<{}>", written_type(item));
    }
    if let Some(value) = type_.strip_prefix("{}") {
        return format!(
            "std::collections::BTreeMap<String, {}>",
            written_type(value)
        );
    }

    match rust_type(type_).as_str() {
        "&'a str" => "String".to_owned(),
        other => other.replace("&'a ", "").replace("'a", "'static"),
    }
}

/// `podIPs` is `pod_ips`, and `insecureSkipTLSVerify` is `insecure_skip_tls_verify`.
fn snake_case(name: &str) -> String {
    let plain = name.trim_start_matches('$').replace('-', "_");
    let plain = PLURALS
        .iter()
        .fold(plain, |name, (acronym, word)| name.replace(acronym, word));
    let letters: Vec<char> = plain.chars().collect();

    let mut snake = String::new();
    for (at, letter) in letters.iter().enumerate() {
        let ends_acronym = letters.get(at + 1).is_some_and(char::is_ascii_lowercase);
        if at > 0
            && letter.is_ascii_uppercase()
            && (letters[at - 1].is_ascii_lowercase() || ends_acronym)
        {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }

    if KEYWORDS.contains(&snake.as_str()) {
        snake.push('_');
    }
    snake
}
