//! Requires images to be signed with a key, as by `cosign sign --key`.
//!
//! Both of cosign's formats are read: the tag `sha256-….sig`, and since version 3 a Sigstore bundle
//! that refers to the image. Certificates and the transparency log are not checked.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::Value;

use super::limits::{SIGNATURE_BYTES_MAX, SIGNATURES_MAX};
use super::oci::{Descriptor, Index, Manifest};
use super::reference::{Reference, normalize_registry};
use super::registry::Session;
use super::{PullError, digest};
use crate::go_json;

/// The DER that precedes the point in every P-256 public key.
const P256: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
const STATEMENT: &str = "application/vnd.in-toto+json";

/// A key that must have signed the images in its scope. Of several keys for an image, one is
/// enough.
#[derive(Debug, Clone)]
pub struct TrustedKey {
    /// A prefix of normalized names that ends with a slash; empty for all images.
    scope: String,
    point: Vec<u8>,
}

impl TrustedKey {
    /// `scope` is `*`, or a registry with an optional path.
    ///
    /// # Errors
    /// What is wrong with the scope or the key.
    pub fn new(scope: &str, pem: &[u8]) -> Result<Self, String> {
        let der = SubjectPublicKeyInfoDer::from_pem_slice(pem)
            .map_err(|_| "not a public key in PEM format")?;
        let point = der
            .strip_prefix(P256)
            .ok_or("only ECDSA P-256 keys are supported")?
            .to_vec();

        if scope == "*" {
            return Ok(Self {
                scope: String::new(),
                point,
            });
        }

        // A scope that never matches would turn the check off unnoticed.
        let example = format!("{scope}/a/b");
        if !Reference::parse(&example).is_ok_and(|parsed| parsed.name() == example) {
            return Err(format!("{scope:?} is neither * nor REGISTRY[/PATH]"));
        }
        Ok(Self {
            scope: normalize_registry(&format!("{scope}/")),
            point,
        })
    }

    pub(super) fn covers(&self, reference: &Reference) -> bool {
        normalize_registry(&format!("{}/", reference.name())).starts_with(&self.scope)
    }

    pub(super) fn fingerprint(&self) -> String {
        digest::of(&self.point)
    }

    fn has_signed(&self, signed: &Signed) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.point)
            .verify(&signed.message, &signed.signature)
            .is_ok()
    }
}

/// A message that vouches for the image, with its unverified signature.
struct Signed {
    message: Vec<u8>,
    signature: Vec<u8>,
}

/// Returns the fingerprint of a key that has signed the manifest or index `image`.
pub(super) async fn verify(
    session: &Session,
    image: &str,
    keys: &[&TrustedKey],
) -> Result<String, PullError> {
    for layer in signature_layers(session, image).await? {
        let bytes = session.document(layer.digest.as_str()).await?;
        let Some(signed) = simple_signing(&layer, &bytes, image).or_else(|| bundle(&bytes, image))
        else {
            continue;
        };
        if let Some(key) = keys.iter().find(|key| key.has_signed(&signed)) {
            return Ok(key.fingerprint());
        }
    }
    Err(PullError::Untrusted(format!(
        "no trusted key has signed {image}"
    )))
}

async fn signature_layers(session: &Session, image: &str) -> Result<Vec<Descriptor>, PullError> {
    let tag = image.replace(':', "-");
    let referrers = match found(session.referrers(image).await)? {
        Some(index) => Some(index),
        // A registry without the referrers API has the index under a tag.
        None => found(session.manifest(&tag).await)?.map(|index| index.bytes),
    };
    let referrers = referrers.and_then(|bytes| go_json::from_slice::<Index>(&bytes).ok());

    let mut versions = vec![format!("{tag}.sig")];
    versions.extend(
        referrers
            .iter()
            .flat_map(|index| &index.manifests)
            .map(|each| each.digest.to_string()),
    );
    versions.truncate(SIGNATURES_MAX);

    let mut layers = Vec::new();
    for version in versions {
        let manifest = found(session.manifest(&version).await)?;
        let manifest =
            manifest.and_then(|manifest| go_json::from_slice::<Manifest>(&manifest.bytes).ok());
        let all = manifest.into_iter().flat_map(|manifest| manifest.layers);
        layers.extend(
            all.filter(|layer| layer.size <= SIGNATURE_BYTES_MAX)
                .take(SIGNATURES_MAX - layers.len()),
        );
    }
    Ok(layers)
}

fn found<T>(result: Result<T, PullError>) -> Result<Option<T>, PullError> {
    match result {
        Err(PullError::Refused(_)) => Ok(None),
        other => other.map(Some),
    }
}

// Both formats are read by index, because a derived struct would also accept a JSON array.
fn simple_signing(layer: &Descriptor, payload: &[u8], image: &str) -> Option<Signed> {
    let signature = STANDARD
        .decode(
            layer
                .annotations
                .as_ref()?
                .get("dev.cosignproject.cosign/signature")?,
        )
        .ok()?;
    let claims = &serde_json::from_slice::<Value>(payload).ok()?["critical"];
    let vouches = claims["type"] == "cosign container image signature"
        && claims["image"]["docker-manifest-digest"] == image;
    vouches.then(|| Signed {
        message: payload.to_vec(),
        signature,
    })
}

fn bundle(bytes: &[u8], image: &str) -> Option<Signed> {
    let envelope = &serde_json::from_slice::<Value>(bytes).ok()?["dsseEnvelope"];
    let payload = STANDARD.decode(envelope["payload"].as_str()?).ok()?;
    let signature = STANDARD
        .decode(envelope["signatures"][0]["sig"].as_str()?)
        .ok()?;
    let statement: Value = go_json::from_slice(&payload).ok()?;

    // Other statements, such as the report of a scanner, do not approve the image.
    let vouches = statement["predicateType"] == "https://sigstore.dev/cosign/sign/v1"
        && statement["subject"][0]["digest"]["sha256"] == image.strip_prefix("sha256:")?;
    // DSSE signs the payload together with its type and both lengths.
    let header = format!("DSSEv1 {} {STATEMENT} {} ", STATEMENT.len(), payload.len());
    vouches.then(|| Signed {
        message: [header.as_bytes(), &payload].concat(),
        signature,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // Made by `cosign generate-key-pair` and `cosign sign --key` 3.0.
    const KEY: &[u8] = include_bytes!("signature/cosign.pub");
    const BUNDLE: &[u8] = include_bytes!("signature/bundle.json");
    const IMAGE: &str = "sha256:6e5ed691b4dc0dac8ee64a85cea6c553bceac2b1563599cbc8bce513a38ed816";

    #[test]
    fn a_bundle_vouches_for_one_image() {
        let (key, mut signed) = (
            TrustedKey::new("*", KEY).unwrap(),
            bundle(BUNDLE, IMAGE).unwrap(),
        );
        assert!(key.has_signed(&signed));
        signed.message.push(b' ');
        assert!(!key.has_signed(&signed));
        assert!(bundle(BUNDLE, &digest::of(b"other")).is_none());
    }

    #[test]
    fn a_scope_covers_whole_components_in_any_spelling() {
        let key = TrustedKey::new("r.example/team", KEY).unwrap();
        let covers = |name| key.covers(&Reference::parse(name).unwrap());
        assert_eq!(
            [
                "r.example/team",
                "R.example:443/team/app",
                "r.example/teams/app"
            ]
            .map(covers),
            [true, true, false]
        );

        let error = TrustedKey::new("team", KEY).unwrap_err();
        assert!(error.contains("neither * nor REGISTRY"), "{error}");
    }

    #[test]
    fn no_spelling_of_a_registry_escapes_its_scope() {
        let covers = |scope: &str, name: &str| {
            let key = TrustedKey::new(scope, KEY).unwrap();
            key.covers(&Reference::parse(name).unwrap())
        };

        let mut escaped = vec![
            ("r.example", "r.example:0443/app"),
            ("r.example:443", "r.example/app"),
            ("R.example/team", "r.example/team/app"),
            ("r.example:5000", "r.example:05000/app"),
            ("docker.io/team", "registry-1.docker.io/team/app"),
        ];
        escaped.retain(|(scope, name)| !covers(scope, name));
        assert!(escaped.is_empty(), "{escaped:?}");

        assert!(covers("*", "r.example/app"));
        assert!(!covers("r.example", "r.example:5000/app"));
    }
}
