//! Keeps what users have written from starting a line of the log, or reaching the terminal of
//! whoever reads it.
//!
//! Any message or field may quote an object or a peer's answer. So all are escaped here, not where
//! they are logged.

use std::fmt;

use kontiki_rules::text::{escaped, is_plain};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// The default format of the message and the fields of events and spans, escaped.
pub struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(&text))
    }
}

/// Without control characters and credentials.
pub fn one_line(text: &str) -> String {
    kontiki_output::guarded(escaped(text))
}

/// The messages of panics go to the same place as the log, and may quote the text that has caused
/// them.
pub fn escape_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        match panic.payload().downcast_ref::<String>() {
            Some(message) if !is_plain(message) => eprintln!("{}", escaped(&panic.to_string())),
            _ => usual(panic),
        }
    }));
}
