//! The extensions that limit a certificate's place in a chain.
//!
//! The set of known extensions is exactly Go's. With a larger one, we would accept critical
//! extensions whose rules nobody checks.

mod names;
mod policies;

pub(crate) use self::names::NameConstraints;
pub(crate) use self::policies::{Policies, policies_allow};
use super::alternative_names::URI;
use super::der::{
    BIT_STRING, BOOLEAN, INTEGER, OCTET_STRING, Reader, SEQUENCE, constructed, primitive,
};
use super::extensions::{Extension, SUBJECT_ALT_NAME};
use super::{AlternativeNames, Certificate, Malformed};
use crate::Purpose;

// Below 2.5.29.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
const CERTIFICATE_POLICIES: &[u8] = &[0x55, 0x1d, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];

// Below 1.3.6.1.5.5.7.
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

#[derive(Debug, Default)]
pub(crate) struct Constraints<'a> {
    pub is_ca: bool,
    /// The most intermediates that may follow it.
    pub path_length_max: Option<usize>,
    /// Whether it has key usages, and `keyCertSign` is not among them.
    pub lacks_cert_sign: bool,
    pub has_unknown_critical_extension: bool,
    pub names: NameConstraints<'a>,
    pub policies: Policies<'a>,
    /// The certificate's extended key usages. An empty list allows all.
    purposes: Vec<&'a [u8]>,
}

impl<'a> Constraints<'a> {
    pub(crate) fn of(certificate: &Certificate<'a>) -> Result<Self, Malformed> {
        if certificate.serial[0] >= 0x80 {
            return Err(Malformed("serial number: it is negative"));
        }

        let mut constraints = Self::default();
        for (oid, extension) in &certificate.extensions.0 {
            let is_known = match *oid {
                SUBJECT_ALT_NAME => certificate.names != AlternativeNames::default(),
                _ => constraints.read(oid, *extension)?,
            };
            constraints.has_unknown_critical_extension |= extension.is_critical && !is_known;
        }
        Ok(constraints)
    }

    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        let needed = match purpose {
            Purpose::Server => SERVER_AUTH,
            Purpose::Client => CLIENT_AUTH,
        };
        let has = |purpose| self.purposes.contains(&purpose);

        self.purposes.is_empty() || has(needed) || has(ANY_PURPOSE)
    }

    /// Returns whether all of the extension is understood.
    fn read(&mut self, oid: &[u8], extension: Extension<'a>) -> Result<bool, Malformed> {
        let Extension { is_critical, value } = extension;

        let (name, read) = match oid {
            BASIC_CONSTRAINTS => ("basic constraints", self.read_basic_constraints(value)),
            KEY_USAGE => ("key usage", self.read_key_usage(value)),
            EXTENDED_KEY_USAGE => ("extended key usage", self.read_purposes(value)),
            NAME_CONSTRAINTS => {
                self.names = NameConstraints::parse(value).ok_or(Malformed("name constraints"))?;
                return Ok(!self.names.has_other_forms());
            }

            CERTIFICATE_POLICIES => ("certificate policies", self.policies.read_asserted(value)),
            POLICY_MAPPINGS => ("policy mappings", self.policies.read_mappings(value)),
            POLICY_CONSTRAINTS => ("policy constraints", self.policies.read_constraints(value)),
            INHIBIT_ANY_POLICY => ("inhibitAnyPolicy", self.policies.read_inhibit_any(value)),

            // These decide nothing, but Go refuses a certificate in which they are invalid.
            SUBJECT_KEY_ID | AUTHORITY_KEY_ID | AUTHORITY_INFO_ACCESS if is_critical => (
                "key identifier or authority information: it must not be critical",
                None,
            ),
            SUBJECT_KEY_ID => (
                "subject key identifier",
                Reader::inside(value, OCTET_STRING).map(drop),
            ),
            AUTHORITY_KEY_ID => ("authority key identifier", check_authority_key_id(value)),
            AUTHORITY_INFO_ACCESS => ("authority information", check_authority_info(value)),
            CRL_DISTRIBUTION_POINTS => ("CRL distribution points", check_crl_points(value)),
            _ => return Ok(false),
        };
        read.map(|()| true).ok_or(Malformed(name))
    }

    fn read_basic_constraints(&mut self, value: &[u8]) -> Option<()> {
        let mut fields = Reader::inside(value, SEQUENCE)?;
        self.is_ca = fields.optional(BOOLEAN, Reader::boolean)?.unwrap_or(false);
        self.path_length_max = fields.optional(INTEGER, Reader::count)?;
        fields.end()
    }

    fn read_key_usage(&mut self, value: &[u8]) -> Option<()> {
        const CERT_SIGN: u8 = 0x04;
        /// The ninth and last usage.
        const DECIPHER_ONLY: u8 = 0x80;

        let (unused, bits) = Reader::inside(value, BIT_STRING)?.0.split_first()?;
        let padding_max = bits.last().map_or(0, |last| last.trailing_zeros().min(7));
        if u32::from(*unused) > padding_max {
            return None;
        }

        let byte = |index: usize| bits.get(index).copied().unwrap_or(0);
        let has_any = byte(0) != 0 || byte(1) & DECIPHER_ONLY != 0;
        self.lacks_cert_sign = has_any && byte(0) & CERT_SIGN == 0;
        Some(())
    }

    fn read_purposes(&mut self, value: &'a [u8]) -> Option<()> {
        self.purposes = Reader::inside(value, SEQUENCE)?.each(Reader::oid)?;
        Some(())
    }
}

fn check_authority_key_id(value: &[u8]) -> Option<()> {
    let mut fields = Reader::inside(value, SEQUENCE)?;
    fields.optional(primitive(0), Reader::content).map(drop)
}

fn check_authority_info(value: &[u8]) -> Option<()> {
    let description = |list: &mut Reader<'_>| {
        let mut fields = list.enter(SEQUENCE)?;
        let _method = fields.oid()?;
        fields.optional(URI, Reader::content).map(drop)
    };
    Reader::inside(value, SEQUENCE)?.each(description).map(drop)
}

fn check_crl_points(value: &[u8]) -> Option<()> {
    let point = |list: &mut Reader<'_>| {
        let mut fields = list.enter(SEQUENCE)?;
        if let Some(mut name) = fields.optional(constructed(0), Reader::enter)? {
            let _full_names = name.enter(constructed(0))?.each(Reader::any)?;
        }
        Some(())
    };
    Reader::inside(value, SEQUENCE)?.each(point).map(drop)
}
