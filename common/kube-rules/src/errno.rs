//! Errors of system calls in the words of Go, which users search for.

use std::io;

/// Formats an OS error as Go does: `no such file or directory`, not
/// `No such file or directory (os error 2)`.
pub fn errno_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut characters = text.chars();
    match (characters.next(), characters.next()) {
        (Some(first), Some(second)) if second.is_lowercase() => {
            text.replacen(first, &first.to_lowercase().to_string(), 1)
        }
        _ => text.to_owned(),
    }
}
