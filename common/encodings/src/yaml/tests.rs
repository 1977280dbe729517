//! Untyped results are those of `sigs.k8s.io/yaml` v1.6.0.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

fn read(text: &str) -> Result<Value, String> {
    from_slice(text.as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn scalars_are_resolved_as_in_go() {
    for (text, expected) in [
        (
            "[yes, on, y, n, Off, True, tRUE, ~, Null, nULL]",
            json!([
                true, true, true, false, false, true, "tRUE", null, null, "nULL"
            ]),
        ),
        (
            "[0400, 0o17, 0x1F, 0b11, -010, +7, 1_000, 09, '010']",
            json!([256, 15, 31, 3, -8, 7, 1000, 9, "010"]),
        ),
        (
            "[1.0, 1e3, 1.50, .5, 5., 1e18]",
            json!([1, 1000, 1.5, 0.5, 5, 1_000_000_000_000_000_000_i64]),
        ),
        (
            "[18446744073709551615, -9223372036854775808]",
            json!([u64::MAX, i64::MIN]),
        ),
        (
            "[12e4567, 1.2.3, 0x, inf, -inf, NaN, ._5]",
            json!(["12e4567", "1.2.3", "0x", "inf", "-inf", "NaN", "._5"]),
        ),
        (
            "[2020-01-01T00:00:00Z, 12:30:45, 2020-01-01]",
            json!(["2020-01-01T00:00:00Z", "12:30:45", "2020-01-01"]),
        ),
        (
            "[!!binary aGVsbG8=, !!str 12, !foo 12, !!int '12', !!float 1]",
            json!(["hello", "12", "12", 12, 1]),
        ),
        (
            "{1: a, on: b, 0x10: c, 1.50: d, 1e7: e, 'no': f}",
            json!({"1": "a", "true": "b", "16": "c", "1.5": "d", "1e+07": "e", "no": "f"}),
        ),
        (
            "a: |\n  text\n  more\nb: >-\n  folded\n  text\nc: |\n  last",
            json!({"a": "text\nmore\n", "b": "folded text", "c": "last"}),
        ),
    ] {
        assert_eq!(read(text), Ok(expected), "{text}");
    }
}

#[test]
fn syntax_that_only_go_allows_is_accepted() {
    let text = r##"
é: "[-]#"# comment
a: [cat, -, "\\'", "it\'s \"\'\"", -]#
"##;

    assert_eq!(
        read(text),
        Ok(json!({"é": "[-]#", "a": ["cat", "-", "\\'", "it's \"'\"", "-"]}))
    );
    assert!(
        read(r#"a: "\d\'""#)
            .unwrap_err()
            .ends_with("unknown escape character")
    );
    assert!(
        read(&format!("[{}]", "-,".repeat(100_000))).is_err(),
        "the work is limited"
    );
}

#[test]
fn the_later_of_two_keys_wins_also_if_it_is_merged() {
    for (map, expected) in [
        ("{a: 1, a: 2}", json!({"a": 2})),
        ("{<<: *p, b: 3}", json!({"a": 1, "b": 3})),
        ("{b: 3, <<: *p}", json!({"a": 1, "b": 2})),
        ("{<<: [{a: 5}, *p]}", json!({"a": 5, "b": 2})),
        ("{'<<': 1}", json!({"<<": 1})),
    ] {
        assert_eq!(
            read(&format!("p: &p {{a: 1, b: 2}}\nq: {map}")).unwrap()["q"],
            expected,
            "{map}"
        );
    }
}

#[test]
fn a_file_is_read_however_it_was_saved() {
    let expected = json!({"a": "é\nb\n"});
    for text in [
        "a: |\n  é\n  b\n---\n",
        "---\n# nothing\n---\na: |\n  é\n  b\n...\n---\n# nothing\n",
        "\u{feff}a: |\r\n  é\r\n  b\r\n---\r\n",
        "{a: \"é\\nb\\n\"}",
        "{\n\t\"a\":\t\"\\u00e9\\nb\\n\"\n}",
    ] {
        assert_eq!(read(text).as_ref(), Ok(&expected), "{text}");
    }
    let utf16: Vec<u8> = "\u{feff}a: |\r\n  é\r\n  b\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();

    assert_eq!(from_slice(&utf16), Ok(expected));
    assert_eq!(read("# nothing\n"), Ok(Value::Null));
}

#[test]
fn errors_name_the_line() {
    for wrong in [
        "b: *nope",
        "b: c: d",
        "b: @x",
        "[a, b]: c",
        "~: c",
        "b: -.inf",
        "b: !!int x",
        "<<: 1",
        "b: &b [*b]",
    ] {
        let error = read(&format!("a: 1\n{wrong}")).unwrap_err();
        assert!(error.starts_with("line 2: "), "{wrong}: {error}");
    }
    assert_eq!(
        read("a: 1\n---\nb: 2").unwrap_err(),
        "line 3: a second document starts here, but only one is allowed"
    );
}

#[test]
fn structs_are_filled_as_in_go() {
    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Settings {
        is_on: bool,
        names: Vec<String>,
        inner: BTreeMap<String, Settings>,
    }
    let read =
        |text: &str| from_slice::<Settings>(text.as_bytes()).map_err(|error| error.to_string());

    let settings = read("is_on:\nnames: [0123, no, 1.10, ~]\ninner:\n  a:\n").unwrap();
    assert_eq!(settings.names, ["0123", "no", "1.10", ""]);
    assert_eq!(settings.inner["a"], Settings::default());
    assert_eq!(read(""), Ok(Settings::default()));
    for (wrong, error) in [
        ("is_on: yes\nnaems:", "line 2: unknown field `naems`"),
        (
            "inner:\n  a:\n    is_on: 'yes'",
            "line 3: invalid type: string \"yes\", expected a boolean",
        ),
        ("is_on: yes\nis_on: no", "line 1: duplicate field `is_on`"),
        ("- yes", "line 1: expected keys and values, found a list"),
    ] {
        assert!(
            read(wrong).unwrap_err().starts_with(error),
            "{:?}",
            read(wrong)
        );
    }
}

#[test]
fn expansion_and_depth_are_limited() {
    let list = |item: &str, count: usize| vec![item; count].join(",");
    let nested =
        |item: &str, depth: usize| format!("{}{item}{}", "[".repeat(depth), "]".repeat(depth));
    for (text, limit) in [
        (
            format!("a: &a [{}]\nb: [{}]", list("x", 1000), list("*a", 1000)),
            "100000 values from aliases",
        ),
        (
            format!("a: &a {}\nb: [{}]", "x".repeat(10_000), list("*a", 1000)),
            "6291456 bytes of text",
        ),
        (
            format!("{}x", "- ".repeat(DEPTH_MAX + 1)),
            "120 levels of nesting",
        ),
        (
            format!("a: &a {}\nb: {}", nested("x", 100), nested("*a", 100)),
            "120 levels of nesting",
        ),
    ] {
        assert!(
            read(&text)
                .unwrap_err()
                .ends_with(&format!("more than {limit}")),
            "{limit}"
        );
    }
    let error = read(&nested("x", 100_000)).unwrap_err();

    assert!(error.contains("recursion limit exceeded"), "{error}");
    assert!(read(&nested("x", DEPTH_MAX)).is_ok());
}
