//! Reads cosign's two formats, and finds out whether they vouch for an image.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::image::oci::Descriptor;

const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
const IMAGE_SIGNATURE: &str = "cosign container image signature";
const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
const SIGN_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";

/// A message that vouches for the image, with its unverified signature.
pub(super) struct Signed {
    pub(super) message: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

/// The payload of a layer under the tag `sha256-….sig`.
#[derive(Deserialize)]
struct SimpleSigning {
    critical: Claims,
}

#[derive(Deserialize)]
struct Claims {
    #[serde(rename = "type")]
    kind: String,
    image: ClaimedImage,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ClaimedImage {
    docker_manifest_digest: String,
}

/// A Sigstore bundle, as cosign 3 writes it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle {
    dsse_envelope: Envelope,
}

#[derive(Deserialize)]
struct Envelope {
    /// A [`Statement`] in base64.
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
    sig: Option<String>,
}

/// An in-toto statement.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statement {
    predicate_type: String,
    subject: Vec<Subject>,
}

#[derive(Deserialize)]
struct Subject {
    digest: Option<Digests>,
}

#[derive(Deserialize)]
struct Digests {
    sha256: Option<String>,
}

pub(super) fn simple_signing(layer: &Descriptor, payload: &[u8], image: &str) -> Option<Signed> {
    let signature = layer.annotations.as_ref()?.get(SIGNATURE_ANNOTATION)?;
    let signature = STANDARD.decode(signature).ok()?;

    let SimpleSigning { critical } = parse(payload)?;
    let vouches =
        critical.kind == IMAGE_SIGNATURE && critical.image.docker_manifest_digest == image;
    vouches.then(|| Signed {
        message: payload.to_vec(),
        signature,
    })
}

pub(super) fn bundle(bytes: &[u8], image: &str) -> Option<Signed> {
    let envelope = parse::<Bundle>(bytes)?.dsse_envelope;
    let payload = STANDARD.decode(envelope.payload).ok()?;
    let signature = envelope.signatures.first()?.sig.as_ref()?;
    let signature = STANDARD.decode(signature).ok()?;

    // Other statements, such as the report of a scanner, do not approve the image.
    let statement: Statement = parse(&payload)?;
    let subject = statement.subject.first()?.digest.as_ref()?;
    let vouches = statement.predicate_type == SIGN_PREDICATE
        && subject.sha256.as_deref()? == image.strip_prefix("sha256:")?;

    // DSSE signs the payload together with its type and both lengths.
    let header = format!(
        "DSSEv1 {} {STATEMENT_TYPE} {} ",
        STATEMENT_TYPE.len(),
        payload.len()
    );
    vouches.then(|| Signed {
        message: [header.as_bytes(), &payload].concat(),
        signature,
    })
}

/// Goes through a [`Value`], so that the last of two equal keys counts, as it does for cosign.
fn parse<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    let document: Value = serde_json::from_slice(json).ok()?;
    serde_json::from_value(document).ok()
}
