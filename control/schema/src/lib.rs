//! The types of the Kubernetes API: decoding, validation and patches, as pure functions.
//!
//! The generated `table.txt` lists the fields of each message with type, protobuf tag, whether Go
//! has a pointer, and how it merges. It drives protobuf decoding, strict validation, strategic
//! merge patch and server-side apply, and is the source of the accessors in [`typed`].

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

pub use self::structural::cel;
pub use self::structural::cel::device_selector;

pub mod apply;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod json;
mod limits;
pub mod nesting;
pub mod patch;
pub mod protobuf;
pub mod selector;
pub mod status;
pub mod stored;
pub mod strict;
pub mod structural;
pub mod table;
pub mod typed;
pub mod types;
pub mod yaml;

/// Group, version and kind of an object. `group` is empty for the core group.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gvk {
    pub group: String,
    pub version: String,
    pub kind: String,
}

impl Gvk {
    pub fn new(group: &str, version: &str, kind: &str) -> Self {
        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// `api_version` and `kind` as in an object: `batch/v1`, `Job`.
    pub fn from_api_version(api_version: &str, kind: &str) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self::new(group, version, kind)
    }
}
