//! Writes objects as YAML that people and older parsers can read.

use serde_json::Value;

/// Long strings are not folded, so that certificates can be copied from a kubeconfig.
pub fn to_string(value: &Value) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(value, options).expect("JSON values serialize")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn long_strings_are_not_folded() {
        let key = "LS0t".repeat(100);
        assert_eq!(to_string(&json!({ "key": key })), format!("key: {key}\n"));
    }

    #[test]
    fn ambiguous_strings_are_quoted() {
        let words = [
            "",
            "~",
            "null",
            "true",
            "yes",
            "No",
            "on",
            "OFF",
            "y",
            "n",
            "12",
            "012",
            "0x1f",
            "0o17",
            "1_000",
            "1e3",
            ".5",
            "12:30:45",
            ".inf",
            ".NaN",
            "2026-12-17",
            "- a",
            "a: b",
            "#",
            "a #b",
            "*a",
            "&a",
            "!a",
            "%a",
            "@a",
            "`a",
            "=",
            "<<",
        ];
        for word in words {
            let text = to_string(&json!({ "a": word }));
            assert!(
                text.starts_with("a: \"") || text.starts_with("a: '"),
                "{word:?} is written as {text}"
            );
        }
    }

    #[test]
    fn strings_survive_a_round_trip() {
        for text in [
            "a\nb",
            "a\nb\n",
            "a\n\n\n",
            "\n a",
            "  a\n b\n",
            "a\tb\n",
            "\u{0}\u{7f}\u{85}\u{2028}",
            "a \nb",
            "\r\n",
        ] {
            let object = json!({ "data": { "key": text } });
            let read: Value =
                kontiki_encodings::yaml::from_slice(to_string(&object).as_bytes()).unwrap();
            assert_eq!(read, object, "{text:?}");
        }
    }
}
