//! What a client asks for, from the query that the API server sends to a kubelet.

/// What is wrong with a query, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("you must specify at least 1 of stdin, stdout, stderr")]
    NoStream,
    #[error("query parameter \"port\" is required")]
    NoPort,
    #[error("port {0:?} must be > 0")]
    ZeroPort(String),
    #[error("unable to parse {0:?} as a port")]
    InvalidPort(String),
}

/// The streams of an exec or attach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamOptions {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

impl StreamOptions {
    pub(crate) fn parse(query: &[(String, String)]) -> Result<Self, QueryError> {
        let is_set = |name: &str| {
            query
                .iter()
                .any(|(key, value)| key == name && matches!(value.as_str(), "1" | "true"))
        };
        let tty = is_set("tty");
        // A terminal has one output.
        let options = Self {
            stdin: is_set("input"),
            stdout: is_set("output"),
            stderr: is_set("error") && !tty,
            tty,
        };

        if !options.stdin && !options.stdout && !options.stderr {
            return Err(QueryError::NoStream);
        }
        Ok(options)
    }
}

/// The command of an exec.
pub(crate) fn command(query: &[(String, String)]) -> Vec<String> {
    query
        .iter()
        .filter(|(key, _)| key == "command")
        .map(|(_, value)| value.clone())
        .collect()
}

/// The ports of a port-forward whose protocol has a fixed number of channels.
pub(crate) fn ports(query: &[(String, String)]) -> Result<Vec<u16>, QueryError> {
    let lists: Vec<&str> = query
        .iter()
        .filter(|(key, _)| key == "port")
        .map(|(_, value)| value.as_str())
        .collect();
    if lists.is_empty() {
        return Err(QueryError::NoPort);
    }
    lists
        .iter()
        .flat_map(|list| list.split(','))
        .map(port)
        .collect()
}

pub(crate) fn port(text: &str) -> Result<u16, QueryError> {
    match text.parse() {
        Ok(0) => Err(QueryError::ZeroPort(text.to_owned())),
        Ok(port) => Ok(port),
        Err(_) => Err(QueryError::InvalidPort(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str) -> Vec<(String, String)> {
        text.split('&')
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    #[test]
    fn streams_are_parsed() {
        let parse = |text| {
            StreamOptions::parse(&query(text))
                .map(|o| (o.stdin, o.stdout, o.stderr, o.tty))
                .map_err(|error| error.to_string())
        };

        assert_eq!(
            parse("input=1&output=1&error=1"),
            Ok((true, true, true, false))
        );
        assert_eq!(
            parse("output=1&error=1&tty=1"),
            Ok((false, true, false, true))
        );
        assert_eq!(
            parse("error=1&tty=1"),
            Err("you must specify at least 1 of stdin, stdout, stderr".to_owned())
        );
        assert_eq!(
            command(&query("command=sh&output=1&command=-c")),
            ["sh", "-c"]
        );
    }

    #[test]
    fn ports_are_parsed() {
        let table = [
            ("port=80", Ok(vec![80])),
            ("port=80,443&port=8080", Ok(vec![80, 443, 8080])),
            ("tty=1", Err("query parameter \"port\" is required")),
            ("port=", Err("unable to parse \"\" as a port")),
            ("port=0", Err("port \"0\" must be > 0")),
            ("port=65536", Err("unable to parse \"65536\" as a port")),
        ];
        for (text, expected) in table {
            assert_eq!(
                ports(&query(text)).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{text}"
            );
        }
    }
}
