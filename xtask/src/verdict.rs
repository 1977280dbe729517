//! How a test or a check has ended.

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Passed,
    /// Not run, because it has passed with the same inputs; see [`crate::passed`].
    Unchanged,
    /// With the reason.
    Skipped(String),
    /// With the test's output.
    Failed(String),
}
