//! Managers in other API versions than the writer's.
//!
//! An entry of `managedFields` names fields as its own version does, and a set of fields cannot be
//! converted. So the old and the new object are converted instead, and compared in each version.

use serde_json::Value;

use super::managed::Entry;
use super::set::FieldSet;
use super::walk::{Comparison, compare};
use super::{Writer, failed, visible};
use crate::status::ApiError;
use crate::types::TypeRef;

/// The API versions of a kind.
pub trait Versions {
    /// Returns the kind's type in a version. Returns `None` if the version is unknown, or certain to
    /// name its fields as the writer's version does. Its entries are then compared by their paths.
    fn type_in(&self, api_version: &str) -> Option<TypeRef<'_>>;

    /// Converts an object, which may be incomplete, and leaves out its `managedFields`.
    ///
    /// # Errors
    /// If the conversion fails.
    fn convert(&self, object: &Value, api_version: &str) -> Result<Value, ApiError>;
}

/// Compares all entries by their paths.
pub(super) struct SamePaths;

impl Versions for SamePaths {
    fn type_in(&self, _api_version: &str) -> Option<TypeRef<'_>> {
        None
    }

    fn convert(&self, object: &Value, _api_version: &str) -> Result<Value, ApiError> {
        Ok(object.clone())
    }
}

/// An API version, and the kind's type in it.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub(super) name: &'a str,
    pub(super) type_: TypeRef<'a>,
}

/// The writer's version, and the way to the kind's other versions.
#[derive(Clone, Copy)]
pub(super) struct Scheme<'a> {
    pub(super) own: Version<'a>,
    pub(super) versions: &'a dyn Versions,
}

/// The object before and after a write, in another version.
pub(super) struct Converted<'a> {
    version: Version<'a>,
    old: Value,
    new: Value,
}

impl<'a> Scheme<'a> {
    pub(super) fn new(type_: TypeRef<'a>, writer: &Writer<'a>, versions: &'a dyn Versions) -> Self {
        let own = Version {
            name: writer.api_version,
            type_,
        };
        Self { own, versions }
    }

    /// The version in which an entry is compared.
    pub(super) fn version_of(self, entry: &Entry<'a>) -> Version<'a> {
        let name = entry.api_version;
        if name == self.own.name {
            return self.own;
        }
        self.versions
            .type_in(name)
            .map_or(self.own, |type_| Version { name, type_ })
    }

    /// Converts both objects to each version that the entries need. Most objects need none.
    pub(super) fn convert_for(
        self,
        entries: &[Entry<'a>],
        old: &Value,
        new: &Value,
    ) -> Result<Vec<Converted<'a>>, ApiError> {
        let mut all: Vec<Converted<'a>> = Vec::new();
        for entry in entries {
            let version = self.version_of(entry);
            let is_done = all.iter().any(|done| done.version.name == version.name);
            if version.name != self.own.name && !is_done {
                all.push(Converted {
                    version,
                    old: self.versions.convert(old, version.name)?,
                    new: self.versions.convert(new, version.name)?,
                });
            }
        }
        Ok(all)
    }
}

/// What a write does to the fields of one version.
pub(super) struct Change<'a> {
    pub(super) version: Version<'a>,
    /// The fields that the write adds or modifies.
    pub(super) changed: FieldSet<'a>,
    pub(super) removed: FieldSet<'a>,
}

impl<'a> Change<'a> {
    fn new(version: Version<'a>, difference: Comparison<'a>) -> Self {
        Self {
            version,
            changed: difference.modified.union(difference.added),
            removed: difference.removed,
        }
    }
}

/// What a write does in each version that has managers.
pub(super) struct Changes<'a> {
    pub(super) own: Change<'a>,
    others: Vec<Change<'a>>,
}

impl<'a> Changes<'a> {
    /// Compares the `converted` objects. The caller has found the visible `difference` in the writer's
    /// `own` version.
    pub(super) fn new(
        own: Version<'a>,
        difference: Comparison<'a>,
        converted: &'a [Converted<'a>],
        writer: &Writer<'_>,
    ) -> Result<Self, ApiError> {
        let mut others = Vec::new();
        for Converted { version, old, new } in converted {
            let compared = compare(version.type_, Some(old), Some(new))
                .map_err(|why| failed("compare objects", &why))?;
            others.push(Change::new(*version, visible(compared, writer)));
        }

        Ok(Self {
            own: Change::new(own, difference),
            others,
        })
    }

    /// Returns the change that applies to an entry. A version without a conversion gets the writer's.
    pub(super) fn in_version(&self, api_version: &str) -> &Change<'a> {
        let mut others = self.others.iter();
        others
            .find(|change| change.version.name == api_version)
            .unwrap_or(&self.own)
    }
}
