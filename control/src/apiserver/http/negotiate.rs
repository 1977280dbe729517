//! Content negotiation: the format of responses and the encoding of request bodies.

use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use kontiki_kinds::verbs::table::Include;
use kontiki_schema::status::ApiError;

use super::protobuf::{self, PROTOBUF};
use crate::apiserver::openapi;

pub(super) const JSON: &str = "application/json";
pub(super) const YAML: &str = "application/yaml";

/// What a response shows. Handlers write it as JSON; see [`response_encoding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The object itself.
    Json,
    /// API version (`v1` or `v1beta1`), and how much of the object each row contains.
    Table(&'static str, Include),
    /// The client wants only the metadata, in this API version.
    Partial(&'static str),
}

/// The encoding of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

/// The first supported format in `Accept`.
///
/// # Errors
/// 406 if there is none.
pub(crate) fn response_format(headers: &HeaderMap, include: Include) -> Result<Format, ApiError> {
    match choices(headers).next() {
        Some((Format::Table(version, _), _)) => Ok(Format::Table(version, include)),
        Some((format, _)) => Ok(format),
        None => Err(not_acceptable(&[JSON, YAML, PROTOBUF])),
    }
}

/// The encoding to which a successful response is converted.
pub(super) fn response_encoding(headers: &HeaderMap) -> Encoding {
    choices(headers)
        .next()
        .map_or(Encoding::Json, |(_, encoding)| encoding)
}

/// The same for an error, which cannot be shown as a Table or as metadata.
pub(super) fn error_encoding(headers: &HeaderMap) -> Encoding {
    choices(headers)
        .find(|(format, _)| *format == Format::Json)
        .map_or(Encoding::Json, |(_, encoding)| encoding)
}

/// Refuses protobuf for custom resources, of which only the metadata exist in protobuf.
///
/// # Errors
/// 406 if the client needs more than that.
pub(super) fn refuse_protobuf(headers: &HeaderMap) -> Result<(), ApiError> {
    match choices(headers).next() {
        Some((Format::Json, Encoding::Protobuf)) => Err(not_acceptable(&[JSON, YAML])),
        _ => Ok(()),
    }
}

/// Refuses YAML for watches.
///
/// # Errors
/// 406 for YAML, which has no framing for events.
pub(super) fn refuse_yaml(headers: &HeaderMap) -> Result<(), ApiError> {
    match response_encoding(headers) {
        Encoding::Yaml => Err(not_acceptable(&[
            "application/json;stream=watch",
            protobuf::STREAM,
        ])),
        Encoding::Json | Encoding::Protobuf => Ok(()),
    }
}

pub(super) fn not_acceptable(supported: &[&str]) -> ApiError {
    let supported = supported.join(", ");
    let why = format!("only the following media types are accepted: {supported}");
    ApiError::new(406, "NotAcceptable", why)
}

/// The clauses of `Accept` that are served, in the client's order.
fn choices(headers: &HeaderMap) -> impl Iterator<Item = (Format, Encoding)> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let clauses = accept.unwrap_or("*/*").split(',');

    clauses
        .filter_map(parse_clause)
        .filter(move |choice| match choice {
            (Format::Table(..), Encoding::Protobuf) => false,
            // The caches hold whole objects ready as JSON.
            (Format::Json, Encoding::Protobuf) => protobuf::is_required(headers),
            _ => true,
        })
}

fn parse_clause(clause: &str) -> Option<(Format, Encoding)> {
    let mut parts = clause.split(';').map(str::trim);
    let encoding = match parts.next()? {
        "" | "*/*" | "application/*" | JSON => Encoding::Json,
        YAML => Encoding::Yaml,
        PROTOBUF => Encoding::Protobuf,
        _ => return None,
    };

    let parameter = |name: &str| {
        parts
            .clone()
            .find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
    };
    let version = match parameter("v") {
        None | Some("v1") => "v1",
        Some("v1beta1") => "v1beta1",
        Some(_) => return None,
    };
    let format = match (parameter("as"), parameter("g")) {
        (None, None) => Format::Json,
        (_, Some(group)) if group != "meta.k8s.io" => return None,
        (Some("Table"), _) => Format::Table(version, Include::default()),
        (Some("PartialObjectMetadata" | "PartialObjectMetadataList"), _) => {
            Format::Partial(version)
        }
        _ => return None,
    };
    Some((format, encoding))
}

/// Refuses a Table for resources without columns.
///
/// # Errors
/// 406 if the client accepts nothing but a Table.
pub(crate) fn refuse_table(headers: &HeaderMap) -> Result<(), ApiError> {
    let accept = headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    if accept.split(',').all(|clause| {
        clause
            .split(';')
            .any(|parameter| parameter.trim() == "as=Table")
    }) {
        return Err(ApiError::new(
            406,
            "NotAcceptable",
            "the resource does not support being converted to a Table",
        ));
    }
    Ok(())
}

/// The requested version of aggregated discovery, unless plain JSON is preferred.
pub(crate) fn aggregated(headers: &HeaderMap) -> Option<&'static str> {
    let accept = headers.get(ACCEPT)?.to_str().ok()?;
    for clause in accept.split(',') {
        let parameters: Vec<&str> = clause.split(';').map(str::trim).collect();
        if !parameters.contains(&"as=APIGroupDiscoveryList") {
            if matches!(parameters.first(), Some(&"application/json")) {
                return None;
            }
            continue;
        }
        if parameters.contains(&"v=v2") {
            return Some("v2");
        }
        if parameters.contains(&"v=v2beta1") {
            return Some("v2beta1");
        }
    }
    None
}

/// The requested encoding of the OpenAPI v2 document. kubectl accepts only protobuf, under names
/// that have changed over time.
///
/// # Errors
/// 406 if none is supported.
pub(crate) fn openapi_v2(headers: &HeaderMap) -> Result<openapi::Encoding, ApiError> {
    let accept = headers
        .get(ACCEPT)
        .and_then(|v| v.to_str().ok())
        .unwrap_or("*/*");
    for clause in accept.split(',') {
        match clause.split(';').next().unwrap_or_default().trim() {
            "" | "*/*" | "application/*" | "application/json" => {
                return Ok(openapi::Encoding::Json);
            }
            "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"
            | "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
            | "application/com.github.googleapis.gnostic.OpenAPIv2@68f4ded+protobuf" => {
                return Ok(openapi::Encoding::Protobuf);
            }
            _ => {}
        }
    }

    let why = "only the following media types are accepted: application/json, \
               application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    Err(ApiError::new(406, "NotAcceptable", why))
}

/// The media type of the request body, without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    let value = headers
        .get(CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim()
}

/// # Errors
/// 415 for an unsupported type.
pub(crate) fn encoding(headers: &HeaderMap) -> Result<Encoding, ApiError> {
    match media_type(headers) {
        "" | "application/json" => Ok(Encoding::Json),
        "application/yaml" | "text/yaml" => Ok(Encoding::Yaml),
        "application/vnd.kubernetes.protobuf" => Ok(Encoding::Protobuf),
        _ => Err(ApiError::unsupported_media_type(
            "the body of the request was in an unknown format - accepted media types include: application/json, \
             application/yaml, application/vnd.kubernetes.protobuf",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(text: &str) -> HeaderMap {
        HeaderMap::from_iter([(ACCEPT, text.parse().unwrap())])
    }

    #[test]
    fn a_table_is_refused_only_if_nothing_else_is_accepted() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(refuse_table(&accept(table)).unwrap_err().code, 406);
        assert!(refuse_table(&accept(&format!("{table},application/json"))).is_ok());
        assert!(refuse_table(&HeaderMap::new()).is_ok());
    }

    #[test]
    fn metadata_come_in_protobuf_if_that_is_preferred_and_their_errors_in_json() {
        let headers = accept(&format!(
            "{PROTOBUF};as=PartialObjectMetadata;g=meta.k8s.io;v=v1,{JSON}"
        ));

        assert_eq!(response_encoding(&headers), Encoding::Protobuf);
        assert_eq!(error_encoding(&headers), Encoding::Json);
        assert!(refuse_protobuf(&headers).is_ok());
        assert!(refuse_protobuf(&accept(PROTOBUF)).is_err());
    }

    #[test]
    fn transformations_that_do_not_exist_are_refused() {
        for clause in [
            "application/json;as=Table;g=example.com;v=v1",
            "application/json;g=meta.k8s.io;v=v1",
            "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1",
        ] {
            let format = response_format(&accept(clause), Include::Metadata);
            assert_eq!(format.unwrap_err().code, 406, "{clause}");
        }
    }

    #[test]
    fn headers_of_kubectl_are_understood() {
        let format =
            |text: &str| response_format(&accept(text), Include::Metadata).map_err(|e| e.code);
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,\
                     application/json";
        assert_eq!(format(table), Ok(Format::Table("v1", Include::Metadata)));
        assert_eq!(
            format("application/vnd.kubernetes.protobuf,application/json"),
            Ok(Format::Json)
        );
        assert_eq!(format("application/json, */*"), Ok(Format::Json));
        assert_eq!(format("application/cbor"), Err(406));

        let discovery =
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        assert_eq!(aggregated(&accept(discovery)), Some("v2"));
        assert_eq!(aggregated(&accept("application/json")), None);

        let openapi = |text: &str| openapi_v2(&accept(text)).map_err(|e| e.code);
        let protobuf = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
        assert_eq!(openapi(protobuf), Ok(openapi::Encoding::Protobuf));
        assert_eq!(
            openapi("application/json, */*"),
            Ok(openapi::Encoding::Json)
        );
        assert_eq!(openapi("text/html"), Err(406));
    }
}
