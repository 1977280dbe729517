//! Certificate policies (RFC 5280, section 6.1).
//!
//! We ask for no particular policy, like etcd and Kubernetes. So the only question is whether some
//! policy holds along the whole chain where an authority demands that. The deepest level of the
//! RFC's `valid_policy_tree` is enough to answer it.

use std::collections::BTreeSet;

use crate::x509::der::{INTEGER, OID, Reader, SEQUENCE, primitive};

/// 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

type Policy<'a> = &'a [u8];

/// The counts say how many more certificates may follow before the rule applies.
#[derive(Debug, Default)]
pub(crate) struct Policies<'a> {
    asserted: BTreeSet<Policy<'a>>,
    mappings: Vec<Mapping<'a>>,
    require_explicit: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

/// Declares that a policy of the subject stands for one of the issuer.
#[derive(Debug)]
struct Mapping<'a> {
    issuer: Policy<'a>,
    subject: Policy<'a>,
}

impl<'a> Policies<'a> {
    pub(super) fn read_asserted(&mut self, value: &'a [u8]) -> Option<()> {
        let all = Reader::inside(value, SEQUENCE)?.each(|list| list.enter(SEQUENCE)?.long_oid())?;
        let are_distinct = all.into_iter().all(|policy| self.asserted.insert(policy));
        are_distinct.then_some(())
    }

    pub(super) fn read_mappings(&mut self, value: &'a [u8]) -> Option<()> {
        self.mappings = Reader::inside(value, SEQUENCE)?.each(|list| {
            let mut pair = list.enter(SEQUENCE)?;
            Some(Mapping {
                issuer: pair.content(OID)?,
                subject: pair.content(OID)?,
            })
        })?;
        Some(())
    }

    pub(super) fn read_constraints(&mut self, value: &[u8]) -> Option<()> {
        let mut fields = Reader::inside(value, SEQUENCE)?;
        self.require_explicit = fields.optional(primitive(0), Reader::count)?;
        self.inhibit_mapping = fields.optional(primitive(1), Reader::count)?;
        fields.end()
    }

    pub(super) fn read_inhibit_any(&mut self, value: &[u8]) -> Option<()> {
        let mut reader = Reader(value);
        self.inhibit_any = Some(reader.count(INTEGER)?);
        reader.end()
    }

    /// The policies that still hold at this certificate, of those that its issuer expects.
    fn narrow(&self, expected: BTreeSet<Policy<'a>>, may_use_any: bool) -> BTreeSet<Policy<'a>> {
        let is_expected = |policy: &Policy<'a>| {
            *policy != ANY_POLICY && (expected.contains(policy) || expected.contains(ANY_POLICY))
        };

        let mut valid: BTreeSet<_> = self.asserted.iter().copied().filter(is_expected).collect();
        if may_use_any && self.asserted.contains(ANY_POLICY) {
            valid.extend(expected);
        }
        valid
    }

    /// The policies that this authority expects of the next certificate.
    fn map(&self, valid: &BTreeSet<Policy<'a>>, may_map: bool) -> BTreeSet<Policy<'a>> {
        let mut expected = valid.clone();
        for mapping in &self.mappings {
            expected.remove(mapping.issuer);
        }

        if may_map {
            let holds = |from| valid.contains(from) || valid.contains(ANY_POLICY);
            let mappings = self.mappings.iter().filter(|mapping| holds(mapping.issuer));
            expected.extend(mappings.map(|mapping| mapping.subject));
        }
        expected
    }
}

/// `intermediates` start below the root, which has no say. Each comes with whether it is
/// self-issued, as a link from an authority's old key to its new one is.
pub(crate) fn policies_allow<'a>(
    intermediates: impl Iterator<Item = (&'a Policies<'a>, bool)>,
    leaf: &'a Policies<'a>,
) -> bool {
    let mut expected = BTreeSet::from([ANY_POLICY]);
    let mut require_explicit = usize::MAX;
    let mut inhibit_mapping = usize::MAX;
    let mut inhibit_any = usize::MAX;
    let mut do_all_assert = true;

    for (policies, is_self_issued) in intermediates {
        let may_map = inhibit_mapping > 0;
        let maps_any =
            |mapping: &Mapping<'_>| [mapping.issuer, mapping.subject].contains(&ANY_POLICY);
        do_all_assert &= !policies.asserted.is_empty();
        if do_all_assert && may_map && policies.mappings.iter().any(maps_any) {
            return false;
        }

        let valid = policies.narrow(expected, inhibit_any > 0 || is_self_issued);
        expected = policies.map(&valid, may_map);

        let count_down = |left: usize, own: Option<usize>| {
            let left = left.saturating_sub(usize::from(!is_self_issued));
            own.map_or(left, |own| own.min(left))
        };
        require_explicit = count_down(require_explicit, policies.require_explicit);
        inhibit_mapping = count_down(inhibit_mapping, policies.inhibit_mapping);
        inhibit_any = count_down(inhibit_any, policies.inhibit_any);
    }

    // The leaf counts down once more (RFC 5280, section 6.1.5), so 1 means 0.
    let is_required = require_explicit <= 1 || leaf.require_explicit == Some(0);
    !is_required || !leaf.narrow(expected, inhibit_any > 0).is_empty()
}
