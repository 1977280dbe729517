//! The error of a document that parses, but has a field with a wrong value.
//!
//! The code that checks a part knows the reason, and its callers know where that part lies. Each
//! adds its step to the path on the way out.

use std::fmt;

/// Prints as `rules[2].level: is required`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    /// Innermost first.
    path: Vec<String>,
    reason: String,
}

impl Invalid {
    /// The value that is being checked is wrong as a whole.
    pub fn new(reason: impl fmt::Display) -> Self {
        Self {
            path: Vec::new(),
            reason: reason.to_string(),
        }
    }

    /// One field of the value that is being checked is wrong.
    pub fn at(field: &str, reason: impl fmt::Display) -> Self {
        Self::new(reason).within(field)
    }

    /// The same error, seen from the object that has the wrong value in `field`.
    #[must_use]
    pub fn within(mut self, field: &str) -> Self {
        self.path.push(field.to_owned());
        self
    }

    /// The same error, seen from the object that has the wrong value in the list `field`.
    #[must_use]
    pub fn within_item(self, field: &str, index: usize) -> Self {
        self.within(&format!("{field}[{index}]"))
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (depth, step) in self.path.iter().enumerate().rev() {
            let separator = if depth == 0 { ": " } else { "." };
            write!(f, "{step}{separator}")?;
        }

        f.write_str(&self.reason)
    }
}

impl std::error::Error for Invalid {}

impl From<Invalid> for String {
    fn from(invalid: Invalid) -> Self {
        invalid.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_printed_from_the_outside_in() {
        let level = Invalid::at("level", "is required");

        assert_eq!(Invalid::new("is empty").to_string(), "is empty");
        assert_eq!(
            level.within_item("rules", 2).within("spec").to_string(),
            "spec.rules[2].level: is required"
        );
    }
}
