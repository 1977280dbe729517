//! The last step of every page and update: takes out control characters and credentials.
//!
//! It relies on the templates, which escape `<`, `>` and `"` in all values.

use kontiki_output::guarded;
use kontiki_rules::text::{escaped, is_plain};
use maud::Html;

pub(super) fn html(markup: Html) -> String {
    // A parser does the same.
    let markup = markup.into_string().replace("\r\n", "\n");
    let mut parts = markup.split('<');
    let mut out = guarded(parts.next().unwrap_or_default());
    for part in parts {
        let (tag, text) = part.split_once('>').unwrap_or((part, ""));
        let text = if tag.starts_with("textarea") {
            field(text)
        } else {
            guarded(text)
        };
        out.extend(["<", &attributes(tag), ">", &text]);
    }
    out
}

fn attributes(tag: &str) -> String {
    let parts: Vec<&str> = tag.split('"').collect();
    let attribute = |pair: &[&str]| {
        let [name, value] = pair else {
            return pair.concat();
        };
        let is_sent_back = [" value=", " href=", " action=", " data-"]
            .iter()
            .any(|kept| name.contains(kept));
        let value = if is_sent_back {
            field(value)
        } else {
            guarded(value)
        };
        format!("{name}\"{value}\"")
    };
    parts.chunks(2).map(attribute).collect()
}

/// Prepares text for what a link or a form sends back, which must not change. JSON and YAML can
/// hold other control characters only as escapes, so those do not occur in it.
fn field(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }

    let shown = |character: char| {
        let text = character.to_string();
        match character {
            _ if character == '\n' || is_plain(&text) => text,
            _ if character == '\t' || !character.is_control() => {
                format!("&#{};", u32::from(character))
            }
            _ => escaped(&text).into_owned(),
        }
    };
    text.chars().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use maud::html;

    #[test]
    fn a_page_is_guarded_and_its_forms_keep_their_text() {
        let quoted = "<abcdef.0123456789abcdef>\x1b\u{202e}\r\n";
        let page = html! { p title="\u{9b}\r abcdef.0123456789abcdef" { (quoted) } textarea { "abcdef.0123456789abcdef\u{202e}\n" } };
        assert_eq!(
            super::html(page),
            "<p title=\"\\u009b\\u000d REDACTED\">&lt;REDACTED&gt;\\u001b\\u202e\n</p>\
             <textarea>abcdef.0123456789abcdef&#8238;\n</textarea>"
        );
    }
}
