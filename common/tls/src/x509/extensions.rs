//! The list of extensions, which certificates and requests have in the same form.

use std::collections::BTreeMap;

use super::der::{BOOLEAN, OCTET_STRING, Reader, SEQUENCE};
use super::{AlternativeNames, Malformed};

/// 2.5.29.17.
pub(super) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];

#[derive(Clone, Copy, Debug)]
pub(super) struct Extension<'a> {
    pub is_critical: bool,
    pub value: &'a [u8],
}

/// The extensions, by the content of their object identifiers.
#[derive(Debug, Default)]
pub(super) struct Extensions<'a>(pub BTreeMap<&'a [u8], Extension<'a>>);

impl<'a> Extensions<'a> {
    /// Adds those of a `SEQUENCE`. One that appears twice could mean either value, and is refused.
    pub(super) fn add(&mut self, der: &'a [u8]) -> Result<(), Malformed> {
        let list = Reader::inside(der, SEQUENCE).and_then(|list| list.each(extension));

        for (oid, extension) in list.ok_or(Malformed("extension"))? {
            if self.0.insert(oid, extension).is_some() {
                return Err(Malformed("extensions: one appears twice"));
            }
        }
        Ok(())
    }

    pub(super) fn alternative_names(&self) -> Result<AlternativeNames, Malformed> {
        let Some(extension) = self.0.get(SUBJECT_ALT_NAME) else {
            return Ok(AlternativeNames::default());
        };
        AlternativeNames::parse(extension.value).ok_or(Malformed("subject alternative name"))
    }
}

fn extension<'a>(list: &mut Reader<'a>) -> Option<(&'a [u8], Extension<'a>)> {
    let mut fields = list.enter(SEQUENCE)?;
    let oid = fields.oid()?;
    let is_critical = fields.optional(BOOLEAN, Reader::boolean)?.unwrap_or(false);
    let value = fields.content(OCTET_STRING)?;
    fields.end()?;

    Some((oid, Extension { is_critical, value }))
}
