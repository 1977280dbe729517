//! Name constraints (RFC 5280, section 4.2.1.10), as Go applies them.
//!
//! Unlike the RFC, Go lets a constraint on URIs or e-mail addresses cover subdomains too.

use std::net::IpAddr;

use crate::x509::AlternativeNames;
use crate::x509::alternative_names::{
    ADDRESS, DNS_NAME, EMAIL, URI, address, ascii, is_domain, mailbox,
};
use crate::x509::der::{Element, Reader, SEQUENCE, constructed};

/// Names times constraints. A chain that needs more is refused.
const COMPARISONS_MAX: usize = 250_000;

#[derive(Debug, Default)]
pub(crate) struct NameConstraints<'a> {
    permitted: Vec<Subtree<'a>>,
    excluded: Vec<Subtree<'a>>,
}

#[derive(Debug)]
enum Subtree<'a> {
    Domain(Form, &'a str),
    Mailbox {
        local: &'a str,
        domain: &'a str,
    },
    Network {
        base: &'a [u8],
        mask: &'a [u8],
    },
    /// Such as a directory name, which Go does not check.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Dns,
    Email,
    Uri,
    Address,
}

/// An alternative name, reduced to what constraints look at.
#[derive(Clone, Copy)]
enum Name<'a> {
    Domain(Form, &'a str),
    Mailbox { local: &'a str, domain: &'a str },
    Address(IpAddr),
}

impl<'a> NameConstraints<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut fields = Reader::inside(der, SEQUENCE)?;
        let mut list = |number| {
            let content = fields.optional(constructed(number), Reader::content)?;
            Reader(content.unwrap_or_default()).each(|list| subtree(list.enter(SEQUENCE)?.any()?))
        };

        let constraints = Self {
            permitted: list(0)?,
            excluded: list(1)?,
        };
        fields.end()?;
        constraints.all().next()?;
        Some(constraints)
    }

    pub(super) fn has_other_forms(&self) -> bool {
        self.all().any(|subtree| subtree.form().is_none())
    }

    /// Whether a certificate further down the chain may have these names.
    pub(crate) fn allow(&self, names: &AlternativeNames) -> bool {
        if self.all().next().is_none() {
            return true;
        }

        let Some(names) = comparable(names) else {
            return false;
        };
        names.len() * self.all().count() <= COMPARISONS_MAX
            && names.into_iter().all(|name| self.allow_one(name))
    }

    fn allow_one(&self, name: Name<'_>) -> bool {
        let applies = |subtree: &&Subtree<'_>| subtree.form() == Some(name.form());

        // It passes for the IPv4 address, but would get around the constraints on that.
        let is_mapped = matches!(name, Name::Address(it) if it != it.to_canonical());
        if is_mapped {
            return !self.all().any(|subtree| applies(&subtree));
        }

        let mut permitted = self.permitted.iter().filter(applies).peekable();
        let is_permitted = permitted.peek().is_none() || permitted.any(|it| it.contains(name));
        let mut excluded = self.excluded.iter().filter(applies);
        is_permitted && !excluded.any(|it| it.contains(name) || it.is_under_wildcard(name))
    }

    fn all(&self) -> impl Iterator<Item = &Subtree<'a>> {
        self.permitted.iter().chain(&self.excluded)
    }
}

/// `None` if a name is not of its form's syntax.
fn comparable(names: &AlternativeNames) -> Option<Vec<Name<'_>>> {
    let dns_names = names.dns_names.iter();
    let dns_names = dns_names.map(|name| is_domain(name).then_some(Name::Domain(Form::Dns, name)));
    let uris = names.uri_domains();
    let uris = uris.map(|domain| Some(Name::Domain(Form::Uri, domain?)));
    let emails = names.emails.iter().map(|email| {
        let (local, domain) = mailbox(email)?;
        Some(Name::Mailbox { local, domain })
    });
    let addresses = names.addresses.iter().map(|it| Some(Name::Address(*it)));

    dns_names
        .chain(uris)
        .chain(emails)
        .chain(addresses)
        .collect()
}

fn subtree(base: Element<'_>) -> Option<Subtree<'_>> {
    let domain = |form| {
        let text = ascii(base.content)?;
        let is_valid = text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
        is_valid.then_some(Subtree::Domain(form, text))
    };

    match base.tag {
        DNS_NAME => domain(Form::Dns),
        URI if ascii(base.content)?.parse::<IpAddr>().is_ok() => None,
        URI => domain(Form::Uri),
        EMAIL if base.content.contains(&b'@') => {
            let (local, domain) = mailbox(ascii(base.content)?)?;
            Some(Subtree::Mailbox { local, domain })
        }
        EMAIL => domain(Form::Email),
        ADDRESS => network(base.content),
        _ => Some(Subtree::Other),
    }
}

fn network(content: &[u8]) -> Option<Subtree<'_>> {
    let (base, mask) = content.split_at(content.len() / 2);
    address(base)?;

    let bits = match address(mask)? {
        IpAddr::V4(mask) => u128::from(mask.to_bits()) << 96,
        IpAddr::V6(mask) => mask.to_bits(),
    };
    let is_prefix = bits.leading_ones() == bits.count_ones();
    is_prefix.then_some(Subtree::Network { base, mask })
}

impl Subtree<'_> {
    fn form(&self) -> Option<Form> {
        match self {
            Self::Domain(form, _) => Some(*form),
            Self::Mailbox { .. } => Some(Form::Email),
            Self::Network { .. } => Some(Form::Address),
            Self::Other => None,
        }
    }

    /// The name is of the subtree's form.
    fn contains(&self, name: Name<'_>) -> bool {
        match (self, name) {
            (Self::Domain(_, base), Name::Domain(_, domain) | Name::Mailbox { domain, .. }) => {
                is_within(domain, base)
            }
            (
                Self::Mailbox { local, domain },
                Name::Mailbox {
                    local: l,
                    domain: d,
                },
            ) => *local == l && domain.eq_ignore_ascii_case(d),
            (Self::Network { base, mask }, Name::Address(address)) => {
                let octets = match address {
                    IpAddr::V4(address) => address.octets().to_vec(),
                    IpAddr::V6(address) => address.octets().to_vec(),
                };
                let agrees = |index: usize| (octets[index] ^ base[index]) & mask[index] == 0;
                octets.len() == base.len() && (0..base.len()).all(agrees)
            }
            _ => false,
        }
    }

    /// Whether the name is a wildcard that could stand for this domain.
    fn is_under_wildcard(&self, name: Name<'_>) -> bool {
        let (Self::Domain(_, base), Name::Domain(_, domain) | Name::Mailbox { domain, .. }) =
            (self, name)
        else {
            return false;
        };

        match (domain.split_once('.'), base.split_once('.')) {
            (Some((first, parent)), Some((_, base_parent))) => {
                first.starts_with('*') && parent.eq_ignore_ascii_case(base_parent)
            }
            _ => false,
        }
    }
}

impl Name<'_> {
    fn form(self) -> Form {
        match self {
            Self::Domain(form, _) => form,
            Self::Mailbox { .. } => Form::Email,
            Self::Address(_) => Form::Address,
        }
    }
}

/// A base with a leading dot stands for its subdomains only, and an empty one for all names.
fn is_within(domain: &str, base: &str) -> bool {
    let Some(start) = domain.len().checked_sub(base.len()) else {
        return false;
    };
    let (labels, suffix) = domain.split_at(start);

    let is_at_label = labels.is_empty() || labels.ends_with('.') || base.starts_with('.');
    base.is_empty() || (is_at_label && suffix.eq_ignore_ascii_case(base))
}
