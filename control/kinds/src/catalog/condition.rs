//! What the conditions of all kinds share.

use crate::keyword::keywords;

keywords! {
    /// Whether a condition holds. Not every kind refuses other values.
    pub(crate) enum ConditionStatus {
        False,
        True,
        Unknown,
    }
}
