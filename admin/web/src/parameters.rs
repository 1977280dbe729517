//! Reads the parameters of a URL or a form into a struct.
//!
//! Users edit the address bar, so no parameter is refused. The fields of such a struct are strings
//! with `#[serde(default)]`: one that is absent is empty, and of one that repeats the first counts.

use std::collections::BTreeMap;

use http::Uri;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, MapDeserializer};

pub(crate) fn from_query<T: DeserializeOwned>(uri: &Uri) -> T {
    from_form(uri.query().unwrap_or_default().as_bytes())
}

pub(crate) fn from_form<T: DeserializeOwned>(body: &[u8]) -> T {
    let mut first = BTreeMap::new();
    for (name, value) in form_urlencoded::parse(body) {
        first.entry(name).or_insert(value);
    }

    T::deserialize(MapDeserializer::<_, Error>::new(first.into_iter()))
        .expect("invariant: each parameter is a string with a default")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default)]
    struct Search {
        name: String,
        page: String,
    }

    #[test]
    fn absent_repeated_and_unknown_parameters_are_no_error() {
        let search: Search = from_form(b"other=1&name=a+%C3%A9%FF&name=b&=&other=2");

        let expected = Search {
            name: "a é\u{fffd}".to_owned(),
            page: String::new(),
        };
        assert_eq!(search, expected);
    }
}
