//! Options of lists and watches, and the continue tokens of paged lists.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::{ApiError, FieldError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::catalog::Kind;
use crate::catalog::selector::{FieldSelector, LabelSelector};

/// Which revision a list or the initial state of a watch may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The latest.
    Latest,
    /// Any, even if stale.
    Any,
    /// The revision must be at least this one.
    NotOlderThan(i64),
    Exact(i64),
}

/// Parsed query of a list.
#[derive(Clone, Debug)]
pub struct ListOptions {
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    /// 0 for no limit.
    pub limit: i64,
    pub at: At,
    pub continue_token: Option<Continue>,
}

/// Parsed query of a watch.
#[derive(Clone, Debug)]
pub struct WatchOptions {
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    /// Start after this revision; `None` starts with the current objects.
    pub after: Option<i64>,
    /// Revision of the initial objects.
    pub at: At,
    pub bookmarks: bool,
    /// Mark the end of the initial objects with a bookmark.
    pub mark_initial_end: bool,
    pub timeout_s: Option<u64>,
}

/// Position in a paged list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Continue {
    /// -1 continues at the latest revision, because that of the first page has been compacted.
    pub revision: i64,
    /// The next key, relative to the listed prefix.
    pub start: String,
}

/// A [`Continue`] in Kubernetes' format.
#[derive(Serialize, Deserialize)]
struct Token {
    #[serde(rename = "v")]
    version: TokenVersion,
    #[serde(rename = "rv")]
    revision: i64,
    start: String,
}

#[derive(Serialize, Deserialize)]
enum TokenVersion {
    #[serde(rename = "meta.k8s.io/v1")]
    V1,
}

impl Continue {
    /// The opaque token, in Kubernetes' format.
    pub fn encode(&self) -> String {
        let token = json!(Token {
            version: TokenVersion::V1,
            revision: self.revision,
            start: self.start.clone()
        });
        URL_SAFE_NO_PAD.encode(token.to_string())
    }

    /// # Errors
    /// 400 for an invalid token.
    pub fn decode(text: &str) -> Result<Self, ApiError> {
        let wrong = || ApiError::bad_request("invalid continue token: continue key is not valid");
        let bytes = URL_SAFE_NO_PAD
            .decode(text)
            .or_else(|_| STANDARD_NO_PAD.decode(text))
            .map_err(|_| wrong())?;
        let Token {
            revision, start, ..
        } = serde_json::from_slice(&bytes).map_err(|_| wrong())?;

        // As upstream, which joins it to the key prefix as a path.
        if start.split('/').any(|part| part == "..") {
            return Err(wrong());
        }
        Ok(Self { revision, start })
    }
}

/// Access to query parameters by name. The last duplicate wins.
pub trait Query {
    fn param(&self, name: &str) -> Option<&str>;
}

impl Query for Vec<(String, String)> {
    fn param(&self, name: &str) -> Option<&str> {
        self.iter()
            .rev()
            .find(|(n, _)| n == name)
            .map(|(_, v)| v.as_str())
    }
}

fn text<'a>(query: &'a impl Query, name: &str) -> &'a str {
    query.param(name).unwrap_or_default()
}

/// A boolean parameter. As in Kubernetes, any value but `0` and `false` is true: Python's client
/// sends `watch=True`.
pub fn flag(query: &impl Query, name: &str) -> bool {
    query
        .param(name)
        .is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
}

pub fn number<T: std::str::FromStr>(query: &impl Query, name: &str) -> Result<Option<T>, ApiError> {
    match text(query, name) {
        "" => Ok(None),
        digits => {
            let parsed = digits.parse().map_err(|_| {
                ApiError::bad_request(format!(
                    "strconv.ParseInt: parsing {digits:?}: invalid syntax"
                ))
            })?;
            Ok(Some(parsed))
        }
    }
}

/// The `resourceVersion` of a list or a watch.
///
/// # Errors
/// 500 if it is malformed, as in Kubernetes.
pub fn oldest_revision(query: &impl Query) -> Result<Option<i64>, ApiError> {
    parse_revision(query)
        .map_err(|error| ApiError::new(500, "", format!("{}: {}", error.field, error.message)))
}

/// The `resourceVersion` of a get of the object `name`.
///
/// # Errors
/// 422 if it is malformed.
pub fn oldest_revision_of(
    kind: &Kind,
    name: &str,
    query: &impl Query,
) -> Result<Option<i64>, ApiError> {
    // Upstream names the resource here, not the kind.
    parse_revision(query)
        .map_err(|error| ApiError::invalid(&kind.group, &kind.resource, name, &[error]))
}

fn parse_revision(query: &impl Query) -> Result<Option<i64>, FieldError> {
    let given = text(query, "resourceVersion");
    match given.parse::<u64>() {
        Ok(revision) => Ok(Some(i64::try_from(revision).unwrap_or(i64::MAX))),
        Err(_) if given.is_empty() => Ok(None),
        Err(_) => {
            let why = format!("strconv.ParseUint: parsing {given:?}: invalid syntax");
            Err(FieldError::invalid("resourceVersion", &given.into(), &why))
        }
    }
}

fn selectors(kind: &Kind, query: &impl Query) -> Result<(LabelSelector, FieldSelector), ApiError> {
    let labels = LabelSelector::parse(text(query, "labelSelector"))?;
    let fields = FieldSelector::parse(text(query, "fieldSelector"))?;

    let known = kind.strategy.selectable_fields(&Value::Null);
    for field in fields.fields() {
        let common = matches!(field, "metadata.name" | "metadata.namespace");
        if !common && !known.iter().any(|(name, _)| *name == field) {
            return Err(ApiError::bad_request(match known.as_slice() {
                [] if kind.strategy.custom().is_none() => {
                    format!(
                        "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                    )
                }
                _ => format!("field label not supported: {field}"),
            }));
        }
    }
    Ok((labels, fields))
}

fn invalid(error: FieldError) -> ApiError {
    ApiError::invalid("meta.k8s.io", "ListOptions", "", &[error])
}

fn forbidden_match(why: &str) -> ApiError {
    invalid(FieldError::forbidden("resourceVersionMatch", why))
}

keywords! {
    /// How `resourceVersion` bounds the state that a list or a watch starts from.
    enum VersionMatch {
        Exact,
        NotOlderThan,
    }
}

fn at(query: &impl Query, limit: i64) -> Result<At, ApiError> {
    let version = oldest_revision(query)
        .map_err(|error| ApiError::bad_request(format!("invalid resource version: {error}")))?;
    let matching = text(query, "resourceVersionMatch");
    if !matching.is_empty() && version.is_none() {
        let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
        return Err(forbidden_match(why));
    }

    match (version, VersionMatch::parse(matching)) {
        (None, _) => Ok(At::Latest),
        (Some(0), Some(VersionMatch::Exact)) => {
            let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
            Err(forbidden_match(why))
        }
        (Some(version), Some(VersionMatch::Exact)) => Ok(At::Exact(version)),
        (Some(0), known) if known.is_some() || matching.is_empty() => Ok(At::Any),
        // Upstream's legacy rule: with a limit and no match, the version is exact.
        (Some(version), None) if matching.is_empty() && limit > 0 => Ok(At::Exact(version)),
        (Some(version), None) if matching.is_empty() => Ok(At::NotOlderThan(version)),
        (Some(version), Some(VersionMatch::NotOlderThan)) => Ok(At::NotOlderThan(version)),
        (Some(_), None) => {
            let supported = ["Exact", "NotOlderThan", ""];
            Err(invalid(FieldError::not_supported(
                "resourceVersionMatch",
                matching,
                &supported,
            )))
        }
    }
}

impl ListOptions {
    /// # Errors
    /// 400 or 422 for invalid options, as in Kubernetes.
    pub fn parse(kind: &Kind, query: &impl Query) -> Result<Self, ApiError> {
        let (labels, fields) = selectors(kind, query)?;
        if !text(query, "sendInitialEvents").is_empty() {
            return Err(invalid(FieldError::forbidden(
                "sendInitialEvents",
                "sendInitialEvents is forbidden for list",
            )));
        }

        let limit = number(query, "limit")?.unwrap_or(0).max(0);
        let continue_token = match text(query, "continue") {
            "" => None,
            token => Some(Continue::decode(token)?),
        };
        if continue_token.is_some() {
            if !text(query, "resourceVersionMatch").is_empty() {
                let why = "resourceVersionMatch is forbidden when continue is provided";
                return Err(forbidden_match(why));
            }
            if !matches!(text(query, "resourceVersion"), "" | "0") {
                return Err(ApiError::bad_request(
                    "specifying resource version is not allowed when using continue",
                ));
            }
        }

        // A continued list takes its revision from the token.
        let at = if continue_token.is_some() {
            At::Latest
        } else {
            at(query, limit)?
        };
        Ok(Self {
            labels,
            fields,
            limit,
            at,
            continue_token,
        })
    }
}

impl WatchOptions {
    /// # Errors
    /// 400 or 422 for invalid options, as in Kubernetes.
    pub fn parse(kind: &Kind, query: &impl Query) -> Result<Self, ApiError> {
        let (labels, fields) = selectors(kind, query)?;
        let initial = query.param("sendInitialEvents");
        let matching = text(query, "resourceVersionMatch");
        if initial.is_some_and(|v| !v.is_empty()) && !VersionMatch::NotOlderThan.is(matching) {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            return Err(forbidden_match(why));
        }
        if initial.is_none() && !matching.is_empty() {
            let why =
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            return Err(forbidden_match(why));
        }

        let version = oldest_revision(query)?;
        // For a watch that starts with the current objects, Kubernetes has a default of
        // `resourceVersionMatch`.
        if !text(query, "continue").is_empty()
            && (!matching.is_empty() || version.unwrap_or(0) == 0)
        {
            return Err(forbidden_match(
                "resourceVersionMatch is forbidden when continue is provided",
            ));
        }

        let wants_initial = flag(query, "sendInitialEvents");
        let (after, at) = match (version, wants_initial) {
            (None, _) if initial.is_some() => (None, At::Latest),
            (Some(0) | None, _) => (None, At::Any),
            (Some(version), true) => (None, At::NotOlderThan(version)),
            (Some(version), false) => (Some(version), At::Any),
        };
        let bookmarks = flag(query, "allowWatchBookmarks");
        Ok(Self {
            labels,
            fields,
            after,
            at,
            bookmarks,
            mark_initial_end: wants_initial && bookmarks,
            timeout_s: number(query, "timeoutSeconds")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::WIDGET;
    use super::*;

    fn query(text: &str) -> Vec<(String, String)> {
        text.split('&')
            .filter(|p| !p.is_empty())
            .map(|p| p.split_once('=').unwrap_or((p, "")))
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .collect()
    }

    #[test]
    fn tokens_survive_a_round_trip() {
        let token = Continue {
            revision: 42,
            start: "default/a\0".into(),
        };
        assert_eq!(Continue::decode(&token.encode()).unwrap(), token);
        assert_eq!(Continue::decode("zzz").unwrap_err().code, 400);
    }

    #[test]
    fn flags_are_parsed_as_in_kubernetes() {
        for (text, expected) in [
            ("", false),
            ("watch=0", false),
            ("watch=False", false),
            ("watch", true),
            ("watch=1", true),
            ("watch=true", true),
            ("watch=True", true),
        ] {
            assert_eq!(flag(&query(text), "watch"), expected, "{text}");
        }
    }

    #[test]
    fn resource_versions_select_the_revision_of_a_list() {
        let at = |text: &str| {
            ListOptions::parse(&WIDGET, &query(text))
                .map(|o| o.at)
                .map_err(|e| e.code)
        };

        assert_eq!(at(""), Ok(At::Latest));
        assert_eq!(at("resourceVersion=0"), Ok(At::Any));
        assert_eq!(at("resourceVersion=7"), Ok(At::NotOlderThan(7)));
        assert_eq!(at("resourceVersion=7&limit=2"), Ok(At::Exact(7)));
        assert_eq!(
            at("resourceVersion=7&limit=2&resourceVersionMatch=NotOlderThan"),
            Ok(At::NotOlderThan(7))
        );
        assert_eq!(
            at("resourceVersion=7&resourceVersionMatch=Exact"),
            Ok(At::Exact(7))
        );
        assert_eq!(at("resourceVersion=0&resourceVersionMatch=Exact"), Err(422));
        assert_eq!(at("resourceVersion=0&resourceVersionMatch=Any"), Err(422));
        assert_eq!(
            at("resourceVersion=0&resourceVersionMatch=NotOlderThan"),
            Ok(At::Any)
        );
        assert_eq!(at("resourceVersionMatch=Exact"), Err(422));
        assert_eq!(at("resourceVersion=x"), Err(400));
        assert_eq!(at("fieldSelector=spec.nonsense%3Dx"), Err(400));
    }

    #[test]
    fn resource_versions_select_the_start_of_a_watch() {
        let start = |text: &str| {
            let options = WatchOptions::parse(&WIDGET, &query(text)).map_err(|e| e.code)?;
            Ok((options.after, options.at, options.mark_initial_end))
        };
        assert_eq!(start("resourceVersion=5"), Ok((Some(5), At::Any, false)));
        assert_eq!(start("resourceVersion=0"), Ok((None, At::Any, false)));
        let list =
            "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
        assert_eq!(start(list), Ok((None, At::Latest, true)));
        assert_eq!(start("sendInitialEvents=true"), Err(422));
    }
}
