//! How a test or a check has ended.

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Passed,
    /// The suite was not run, because it has passed with the same inputs. See [`crate::passed`].
    Unchanged,
    /// The test was skipped for this reason.
    Skipped(String),
    /// The test has failed with this output.
    Failed(String),
}
