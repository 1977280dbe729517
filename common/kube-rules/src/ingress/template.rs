//! Text with nginx's variables, such as `https://$host/login?rd=$escaped_request_uri`.

use super::annotations::Parsed;
use crate::network::limits::{INGRESS_TEMPLATE_SIZE_MAX, INGRESS_VARIABLES_MAX};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    start: String,
    /// Each variable, and the text after it.
    rest: Vec<(Variable, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variable {
    Scheme,
    Host,
    /// The host, with the port, if the client has named one.
    HttpHost,
    /// The path and the query.
    RequestUri,
    /// The same, escaped for use in a query.
    EscapedRequestUri,
    /// The normalised path.
    Uri,
    Args,
    /// `?` if there is a query.
    IsArgs,
    RequestMethod,
    RemoteAddress,
    /// A group of the path's regular expression.
    Capture(usize),
}

impl Template {
    pub(super) fn url(text: &str) -> Parsed<Self> {
        if text.contains([' ', '<', '>', '`', '"']) {
            return Err("has a character that a URL must escape".to_owned());
        }
        Self::parse(text)
    }

    pub(super) fn parse(text: &str) -> Parsed<Self> {
        if text.contains(char::is_control) {
            return Err("has a control character".to_owned());
        }
        if text.len() > INGRESS_TEMPLATE_SIZE_MAX
            || text.matches('$').count() > INGRESS_VARIABLES_MAX
        {
            return Err(format!(
                "has more than {INGRESS_TEMPLATE_SIZE_MAX} bytes or {INGRESS_VARIABLES_MAX} variables"
            ));
        }

        let mut pieces = text.split('$');
        let start = pieces.next().unwrap_or_default().to_owned();
        let rest = pieces.map(|piece| {
            let (name, text) = split_name(piece);
            let variable = Variable::named(name)
                .ok_or_else(|| format!("has the unsupported variable ${name}"))?;
            Ok((variable, text.to_owned()))
        });
        Ok(Self {
            start,
            rest: rest.collect::<Parsed<_>>()?,
        })
    }

    pub fn expand(&self, value: impl Fn(Variable) -> String) -> String {
        self.rest
            .iter()
            .fold(self.start.clone(), |all, (variable, text)| {
                all + &value(*variable) + text
            })
    }
}

/// Splits what follows a `$`. A capture has one digit, so `$1a` is `$1` and `a`.
fn split_name(piece: &str) -> (&str, &str) {
    if let Some(braced) = piece
        .strip_prefix('{')
        .and_then(|rest| rest.split_once('}'))
    {
        return braced;
    }
    if piece.starts_with(|first: char| first.is_ascii_digit()) {
        return piece.split_at(1);
    }
    piece.split_at(
        piece
            .find(|next: char| !next.is_ascii_alphanumeric() && next != '_')
            .unwrap_or(piece.len()),
    )
}

impl Variable {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" | "server_name" => Self::Host,
            "http_host" | "best_http_host" => Self::HttpHost,
            "request_uri" => Self::RequestUri,
            "escaped_request_uri" => Self::EscapedRequestUri,
            "uri" => Self::Uri,
            "args" | "query_string" => Self::Args,
            "is_args" => Self::IsArgs,
            "request_method" => Self::RequestMethod,
            "remote_addr" => Self::RemoteAddress,
            _ => Self::Capture(name.parse().ok().filter(|group| (1..=9).contains(group))?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_end_where_they_do_in_nginx() {
        for (text, expected) in [
            ("/a", Ok("/a")),
            (
                "$scheme://$http_host$request_uri",
                Ok("<Scheme>://<HttpHost><RequestUri>"),
            ),
            ("/$12/${host}name", Ok("/<Capture(1)>2/<Host>name")),
            ("/$hostname", Err("has the unsupported variable $hostname")),
            ("/a$", Err("has the unsupported variable $")),
            ("/a\r\nb", Err("has a control character")),
            (
                &"$uri".repeat(17),
                Err("has more than 4096 bytes or 16 variables"),
            ),
        ] {
            let found = Template::url(text)
                .map(|template| template.expand(|variable| format!("<{variable:?}>")));
            assert_eq!(found.as_deref().map_err(String::as_str), expected);
        }
    }
}
