//! Reads and decodes request bodies.

use axum::body::Body;
use bytes::Bytes;
use http::HeaderMap;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::check_type_of;
use kontiki_kinds::verbs::list::Query;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::strict::Decoded;
use kontiki_schema::{Gvk, protobuf, strict};
use serde_json::Value;
use tokio::runtime::RuntimeFlavor;

use super::Call;
use super::large_bodies::Room;
use super::negotiate::{Encoding, encoding};
use crate::limits;

/// How unknown and duplicate fields are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    Strict,
    Warn,
    Ignore,
}

impl FieldValidation {
    /// Reads the query parameter. `options_kind` is the kind that the error names: `CreateOptions`,
    /// ….
    ///
    /// # Errors
    /// 422 for an unknown value.
    pub(crate) fn parse(query: &impl Query, options_kind: &str) -> Result<Self, ApiError> {
        match query.param("fieldValidation").unwrap_or_default() {
            "" | "Warn" => Ok(Self::Warn),
            "Strict" => Ok(Self::Strict),
            "Ignore" => Ok(Self::Ignore),
            other => {
                let error = FieldError::not_supported(
                    "fieldValidation",
                    other,
                    &["", "Ignore", "Strict", "Warn"],
                );
                Err(ApiError::invalid("meta.k8s.io", options_kind, "", &[error]))
            }
        }
    }

    /// Returns the strict decoding errors as warnings, if any are due.
    ///
    /// # Errors
    /// 400 if validation is strict and there are errors.
    pub(crate) fn enforce(
        self,
        gvk: &Gvk,
        strict_errors: Vec<String>,
    ) -> Result<Vec<String>, ApiError> {
        match self {
            Self::Strict if !strict_errors.is_empty() => {
                Err(strict::strict_decoding_error(gvk, &strict_errors))
            }
            Self::Strict | Self::Warn => Ok(strict_errors),
            Self::Ignore => Ok(Vec::new()),
        }
    }
}

/// Reads a body up to the size limit. A large one waits for room, which it holds until it is
/// dropped.
///
/// # Errors
/// 413 for too large a body, 504 for a client that takes too long.
pub(super) async fn read(call: &Call, body: Body) -> Result<Bytes, ApiError> {
    let bytes = receive(body, limits::REQUEST_BODY_SIZE_MAX).await?;
    if bytes.len() <= limits::LARGE_BODY_SIZE {
        return Ok(bytes);
    }

    let room = call
        .large_bodies
        .room(&call.user.name, &call.namespace, bytes.len())
        .await;
    Ok(Bytes::from_owner(LargeBody { bytes, _room: room }))
}

/// Reads a body of up to `size_max` bytes, without queueing.
///
/// # Errors
/// As [`read`].
pub(crate) async fn receive(body: Body, size_max: usize) -> Result<Bytes, ApiError> {
    match tokio::time::timeout(limits::BODY_TIMEOUT, axum::body::to_bytes(body, size_max)).await {
        Ok(read) => read.map_err(|error| unreadable(error, size_max)),
        Err(_) => Err(ApiError::timeout()),
    }
}

struct LargeBody {
    bytes: Bytes,
    _room: Room,
}

impl AsRef<[u8]> for LargeBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn unreadable(error: axum::Error, size_max: usize) -> ApiError {
    let limited = std::error::Error::source(&error)
        .is_some_and(|s| s.is::<http_body_util::LengthLimitError>());
    if limited {
        let why = format!("Request entity too large: limit is {size_max}");
        return ApiError::new(413, "RequestEntityTooLarge", why);
    }
    ApiError::bad_request(format!("cannot read the request's body: {error}"))
}

/// Runs CPU-bound work on `size` bytes. If that is large, the runtime first moves other tasks to
/// another thread.
pub(crate) fn blocking<T>(size: usize, work: impl FnOnce() -> T) -> T {
    let has_threads = tokio::runtime::Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if size > limits::LARGE_BODY_SIZE && has_threads {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// The length of a YAML body does not bound the work, because aliases expand.
const YAML_EXPANDS: usize = usize::MAX;

/// Decodes an object of the kind in the path. Also returns warnings.
///
/// # Errors
/// 400 for an invalid body, 415 for an unknown encoding.
pub(crate) fn object(
    headers: &HeaderMap,
    kind: &Kind,
    raw: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let gvk = &kind.gvk();
    let decoded = match encoding(headers)? {
        Encoding::Protobuf if kind.strategy.custom().is_some() => {
            return Err(ApiError::unsupported_media_type(
                "the body of the request was in an unknown format - accepted media types include: application/json, \
                 application/yaml",
            ));
        }
        // A protobuf body names its own kind.
        Encoding::Protobuf => {
            return Ok((blocking(raw.len(), || protobuf::decode(raw))?.1, Vec::new()));
        }
        Encoding::Json => blocking(raw.len(), || strict::check(gvk, raw))?,
        Encoding::Yaml => blocking(YAML_EXPANDS, || strict::check_yaml(gvk, raw))?,
    };

    if kind.strategy.custom().is_some() {
        require_type(kind, &decoded.value, raw)?;
    }
    fit(kind, decoded, raw.len(), validation)
}

/// Unlike a built-in kind, a custom resource does not get its `kind` and `apiVersion` from the
/// path.
fn require_type(kind: &Kind, object: &Value, raw: &[u8]) -> Result<(), ApiError> {
    let is_missing = |field: &str| object[field].is_null() || object[field] == "";
    let why = if is_missing("kind") {
        let text = String::from_utf8_lossy(raw);
        let start = &text[..text.floor_char_boundary(30)];
        let rest = if start.len() < text.len() { " ..." } else { "" };
        let why = format!("Object 'Kind' is missing in '{text}' ({start}{rest})");
        format!(
            "the object provided is unrecognized (must be of type {}): {why}",
            kind.kind
        )
    } else if is_missing("apiVersion") {
        format!(
            "the API version in the data () does not match the expected API version ({})",
            kind.api_version()
        )
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(why))
}

/// Reads and decodes an object that is posted, but not stored: a review or a Binding.
///
/// # Errors
/// As [`read`] and [`object`].
pub(super) async fn created(call: &Call, kind: &Kind, body: Body) -> Result<Value, ApiError> {
    let validation = FieldValidation::parse(&call.query, "CreateOptions")?;
    let (mut object, warnings) = object(&call.headers, kind, &read(call, body).await?, validation)?;
    check_type_of(&kind.group, &kind.version, &kind.kind, &mut object)?;
    call.warnings.extend(warnings);
    Ok(object)
}

/// Brings a decoded object into the form of its kind. Returns it with warnings.
///
/// # Errors
/// 400 for malformed metadata, and for unknown or duplicate fields if validation is strict.
fn fit(
    kind: &Kind,
    mut decoded: Decoded,
    size: usize,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let gvk = kind.gvk();
    // The schema table has pruned the built-in kinds.
    if let Some(custom) = kind.strategy.custom() {
        let unknown = blocking(size, || custom.decode(&mut decoded.value));
        decoded
            .strict_errors
            .extend(unknown.map_err(|why| strict::decoding_error(&gvk, &why))?);
    }

    let warnings = validation.enforce(&gvk, decoded.strict_errors)?;
    Ok((decoded.value, warnings))
}

/// Decodes a document without validating its fields, such as options. An empty body is an empty
/// object.
///
/// # Errors
/// 400 for an invalid body.
pub(crate) fn plain(headers: &HeaderMap, raw: &[u8]) -> Result<Value, ApiError> {
    if raw.is_empty() {
        return Ok(Value::Object(serde_json::Map::new()));
    }
    match encoding(headers)? {
        Encoding::Protobuf => Ok(protobuf::decode(raw)?.1),
        Encoding::Json => blocking(raw.len(), || serde_json::from_slice(raw)).map_err(malformed),
        Encoding::Yaml => blocking(YAML_EXPANDS, || strict::plain_yaml(raw)),
    }
}

fn malformed(error: serde_json::Error) -> ApiError {
    ApiError::bad_request(format!("the object provided is unrecognized: {error}"))
}
