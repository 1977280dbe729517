//! What decides whether a client certificate is still valid, once TLS has verified it.
//!
//! A certificate is known by a hash of its key. A hash of the whole would not do: whoever holds an
//! ECDSA signature can make a second valid one.

use kontiki_tls::user::{NoUser, User};
use kontiki_tls::x509;
use rcgen::CustomExtension;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use yasna::models::ObjectIdentifier;

use super::lineage::Lineage;
use super::user;

/// The extension that holds a [`Mark`]. The arc is the one below which anyone may derive an OID
/// from a UUID; Go cannot parse those below 2.25. A CertificateSigningRequest chooses its subject
/// and names, but cannot ask for an extension.
const MARK_OID: [u64; 14] = [
    1, 2, 840, 113_556, 1, 8000, 2554, 41_207, 9318, 52_644, 18_731, 38_902, 7_310_457, 1,
];

/// The extension that holds a [`Lineage`].
const LINEAGE_OID: [u64; 14] = [
    1, 2, 840, 113_556, 1, 8000, 2554, 41_207, 9318, 52_644, 18_731, 38_902, 7_310_457, 2,
];

/// The key in a node's `extra` that has the epoch of its certificate, unless that is 0. Its
/// requests for certificates record it, so one that is signed after the Node's deletion yields a
/// revoked certificate.
pub const EPOCH_EXTRA: &str = "kontiki/epoch";

/// What the lifetime of a certificate is tied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// A node's: the epoch of its name when it was issued. Each deletion of the Node starts a later
    /// epoch.
    Epoch(u64),
    /// A server's `admin.kubeconfig` has the ID of its member.
    Member(u64),
}

/// The extensions by which a new certificate can be revoked.
pub(crate) fn extensions(mark: Option<Mark>, lineage: &Lineage) -> Vec<CustomExtension> {
    let mark = mark.map(|mark| extension(&MARK_OID, &mark.encode()));
    let lineage = (!lineage.is_empty()).then(|| extension(&LINEAGE_OID, &lineage.encode()));
    mark.into_iter().chain(lineage).collect()
}

fn extension(oid: &[u64], text: &str) -> CustomExtension {
    let content = yasna::construct_der(|writer| writer.write_utf8string(text));
    CustomExtension::from_oid_content(oid, content)
}

fn extension_text(certificate: &x509::Certificate<'_>, oid: &[u64]) -> Option<String> {
    let oid = ObjectIdentifier::from_slice(oid);
    let oid = yasna::construct_der(|writer| writer.write_oid(&oid));
    let content = certificate.extension(&oid)?;
    yasna::parse_der(content, |reader| reader.read_utf8string()).ok()
}

impl Mark {
    fn encode(self) -> String {
        match self {
            Self::Epoch(epoch) => format!("epoch={epoch}"),
            Self::Member(id) => format!("member={id}"),
        }
    }

    fn decode(text: &str) -> Option<Self> {
        match text.split_once('=')? {
            ("epoch", epoch) => epoch.parse().ok().map(Self::Epoch),
            ("member", id) => id.parse().ok().map(Self::Member),
            _ => None,
        }
    }
}

/// A client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// 16 hexadecimal digits.
    pub id: String,
    /// Empty if it logs nobody in.
    pub user: String,
    pub groups: Vec<String>,
    /// Unix time.
    pub expires_s: u64,
    /// Older releases set none.
    pub mark: Option<Mark>,
    /// It includes the certificate and its user, unless that is a node. What a node requests ends
    /// with its pods or its Node.
    pub lineage: Lineage,
}

impl Certificate {
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let certificate = x509::Certificate::parse(der).ok()?;
        let id: String = Sha256::digest(certificate.key_info())[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();

        let user = User::of(&certificate);
        if user == Err(NoUser::Forged) {
            let groups: Vec<&str> = certificate.subject.organizations().collect();
            let user = certificate.subject.common_name();
            tracing::warn!(id, user, ?groups, "refused a forged certificate");
        }
        let User { name, groups } = user.unwrap_or_default();

        let mark = extension_text(&certificate, &MARK_OID).and_then(|text| Mark::decode(&text));
        let mut lineage = extension_text(&certificate, &LINEAGE_OID)
            .and_then(|text| Lineage::decode(&text))
            .unwrap_or_default();
        if !name.starts_with(user::NODE_PREFIX) {
            lineage = lineage.with_user(&name, 0).with_certificate(&id);
        }

        Some(Self {
            id,
            user: name,
            groups,
            expires_s: u64::try_from(certificate.not_after_s).unwrap_or(0),
            mark,
            lineage,
        })
    }

    /// The first certificate in a PEM text.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        Self::from_der(&CertificateDer::from_pem_slice(pem).ok()?)
    }

    /// See [`EPOCH_EXTRA`].
    pub fn epoch_extra(&self) -> Option<(String, Vec<String>)> {
        let Some(Mark::Epoch(epoch @ 1..)) = self.mark else {
            return None;
        };
        Some((EPOCH_EXTRA.to_owned(), vec![epoch.to_string()]))
    }

    /// The node whose agent holds it.
    pub fn node_name(&self) -> Option<&str> {
        self.user.strip_prefix(user::NODE_PREFIX)
    }
}
