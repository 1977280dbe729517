//! Cross-origin resource sharing: which other sites' scripts may call the backends.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, HeaderMap,
    HeaderValue, VARY,
};

use super::annotations::{Parsed, Reader, boolean, list};

// The defaults of ingress-nginx.
const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const MAX_AGE_S: u32 = 1_728_000;

#[derive(Debug, Clone)]
pub struct Cors {
    /// The origins are in lower case. `None` allows all.
    origins: Option<Vec<String>>,
    headers: HeaderMap,
}

impl Cors {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if !reader.flag("enable-cors") {
            return None;
        }

        let origins = reader
            .take("cors-allow-origin")
            .filter(|text| !list(text).any(|origin| origin == "*"));
        if let Some(invalid) = origins.and_then(|text| list(text).find(|origin| !is_origin(origin)))
        {
            reader.warn(
                "cors-allow-origin",
                &format!("has {invalid:?}, which is no origin like https://example.org"),
            );
        }

        let mut headers = HeaderMap::new();
        for (name, annotation, default) in [
            (
                ACCESS_CONTROL_ALLOW_METHODS,
                "cors-allow-methods",
                Some(METHODS),
            ),
            (
                ACCESS_CONTROL_ALLOW_HEADERS,
                "cors-allow-headers",
                Some(HEADERS),
            ),
            (ACCESS_CONTROL_EXPOSE_HEADERS, "cors-expose-headers", None),
        ] {
            let value = reader
                .option(annotation, header_value)
                .or(default.map(HeaderValue::from_static));
            headers.extend(value.map(|value| (name, value)));
        }

        // On by default, as in ingress-nginx.
        if reader
            .option("cors-allow-credentials", boolean)
            .unwrap_or(true)
        {
            headers.insert(
                ACCESS_CONTROL_ALLOW_CREDENTIALS,
                HeaderValue::from_static("true"),
            );
        }
        let max_age_s = reader.option("cors-max-age", |text| {
            text.parse().map_err(|_| "is no number".to_owned())
        });
        headers.insert(
            ACCESS_CONTROL_MAX_AGE,
            HeaderValue::from(max_age_s.unwrap_or(MAX_AGE_S)),
        );

        Some(Self {
            origins: origins.map(|text| list(text).map(str::to_ascii_lowercase).collect()),
            headers,
        })
    }

    /// The value of `Access-Control-Allow-Origin` for a request's `Origin`, if that is allowed.
    pub fn allow(&self, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
        let Some(origins) = &self.origins else {
            return Some(HeaderValue::from_static("*"));
        };
        let origin = origin?;
        let text = origin.to_str().ok()?.to_ascii_lowercase();
        let is_allowed = origins.iter().any(|pattern| covers(pattern, &text));
        is_allowed.then(|| origin.clone())
    }

    /// Sets the headers of a response to a request from `origin`.
    pub fn apply(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
        if self.origins.is_some() {
            response.append(VARY, HeaderValue::from_static("Origin"));
        }
        if let Some(allowed) = self.allow(origin) {
            response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
            response.extend(self.headers.clone());
        }
    }
}

fn is_origin(text: &str) -> bool {
    text == "null"
        || text
            .split_once("://")
            .is_some_and(|(_, host)| !host.contains(['/', ' ', '$']))
}

/// A `*` stands for one label.
fn covers(pattern: &str, origin: &str) -> bool {
    let Some((scheme, parent)) = pattern.split_once("://*.") else {
        return pattern == origin;
    };
    let host = origin
        .strip_prefix(scheme)
        .and_then(|rest| rest.strip_prefix("://"));
    host.and_then(|host| host.split_once('.'))
        .is_some_and(|(label, rest)| !label.is_empty() && rest == parent)
}

/// Long lists are often written on several lines.
fn header_value(text: &str) -> Parsed<HeaderValue> {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    HeaderValue::from_bytes(line.as_bytes()).map_err(|_| "has a control character".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::Settings;
    use crate::ingress::annotations::tests::ingress;

    #[test]
    fn only_the_listed_origins_are_allowed() {
        for (listed, origin, expected) in [
            ("", "https://a.org", Some("*")),
            ("https://b.org, *", "https://a.org", Some("*")),
            (
                "https://b.org, https://A.org",
                "https://a.org",
                Some("https://a.org"),
            ),
            ("https://a.org", "https://a.org.else.org", None),
            ("https://a.org", "http://a.org", None),
            (
                "https://*.a.org",
                "https://x.a.org",
                Some("https://x.a.org"),
            ),
            ("https://*.a.org", "https://x.y.a.org", None),
            ("https://*.a.org", "https://xa.org", None),
            ("a.org", "https://a.org", None),
        ] {
            let cors = Settings::of(&ingress(&[
                ("enable-cors", "true"),
                ("cors-allow-origin", listed),
            ]))
            .cors
            .unwrap();
            let mut headers = HeaderMap::new();
            cors.apply(Some(&HeaderValue::from_static(origin)), &mut headers);
            let allowed = headers
                .get(ACCESS_CONTROL_ALLOW_ORIGIN)
                .map(|value| value.to_str().unwrap());
            assert_eq!(allowed, expected, "{origin} with {listed}");
            assert_eq!(
                headers.contains_key(ACCESS_CONTROL_ALLOW_METHODS),
                expected.is_some()
            );
            assert_eq!(headers.contains_key(VARY), expected != Some("*"));
        }
    }
}
