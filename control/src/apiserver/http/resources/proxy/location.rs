//! Where a proxied request goes, and how links in its response lead back through the proxy.

use http::Uri;

/// `name`, `name:port` or `scheme:name:port`. Port and scheme may be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target<'a> {
    pub is_https: bool,
    pub name: &'a str,
    pub port: &'a str,
}

impl<'a> Target<'a> {
    pub(crate) fn parse(id: &'a str) -> Option<Self> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        let is_valid = !name.is_empty() && matches!(scheme, "" | "http" | "https");
        is_valid.then_some(Self {
            is_https: scheme == "https",
            name,
            port,
        })
    }
}

/// Splits a path after its segment `proxy`: what the proxy is called, and what it is asked for.
pub(crate) fn split(path: &str, is_namespaced: bool) -> (&str, &str) {
    // `/api/v1/namespaces/n/pods/p/proxy` or `/api/v1/nodes/n/proxy`.
    let segments = if is_namespaced { 7 } else { 5 };
    let end = path
        .match_indices('/')
        .nth(segments)
        .map_or(path.len(), |(at, _)| at);
    path.split_at(end)
}

/// Links of a response that refer to its own server.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// The path that the proxy is called by, without a slash at the end.
    pub prefix: String,
    /// Names of the server: its address, and the host that the client asked for.
    pub hosts: Vec<String>,
}

impl Links {
    /// An absolute path on the same server gets the proxy's prefix. Others stay as they are.
    pub(crate) fn rewrite(&self, link: &str) -> String {
        let path = match link.parse::<Uri>() {
            Ok(uri) if uri.host().is_some() => {
                let is_own = uri
                    .authority()
                    .is_some_and(|host| self.hosts.iter().any(|own| own == host.as_str()));
                let after_host = link
                    .find("//")
                    .and_then(|at| link[at + 2..].find('/').map(|path| at + 2 + path));
                match (is_own, after_host) {
                    (true, Some(at)) => &link[at..],
                    (true, None) => "/",
                    (false, _) => return link.to_owned(),
                }
            }
            _ => link,
        };

        let is_below = path
            .strip_prefix(&self.prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if !path.starts_with('/') || path.starts_with("//") || is_below {
            return path.to_owned();
        }
        format!("{}{path}", self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_have_an_optional_scheme_and_port() {
        let target = |is_https, name, port| {
            Some(Target {
                is_https,
                name,
                port,
            })
        };
        let table = [
            ("a", target(false, "a", "")),
            ("a:80", target(false, "a", "80")),
            ("https:a:web", target(true, "a", "web")),
            ("http:a:", target(false, "a", "")),
            ("https:a", target(false, "https", "a")),
            ("ftp:a:21", None),
            ("https::80", None),
            ("a:b:c:d", None),
        ];
        for (id, expected) in table {
            assert_eq!(Target::parse(id), expected, "{id}");
        }
    }

    #[test]
    fn paths_are_split_after_the_proxy() {
        let pod = "/api/v1/namespaces/proxy/pods/proxy/proxy";
        for rest in ["", "/", "/proxy/a%2Fb//"] {
            assert_eq!(split(&format!("{pod}{rest}"), true), (pod, rest));
        }
        assert_eq!(
            split("/api/v1/nodes/n/proxy/pods", false),
            ("/api/v1/nodes/n/proxy", "/pods")
        );
    }

    #[test]
    fn links_to_the_server_lead_through_the_proxy() {
        let links = Links {
            prefix: "/p/proxy".into(),
            hosts: vec!["10.0.0.1:80".into(), "api:6443".into()],
        };
        let table = [
            ("/a?b=c", "/p/proxy/a?b=c"),
            ("/", "/p/proxy/"),
            ("a", "a"),
            ("#top", "#top"),
            ("http://10.0.0.1:80/a", "/p/proxy/a"),
            ("https://api:6443/p/proxy/a", "/p/proxy/a"),
            ("http://10.0.0.1:80", "/p/proxy/"),
            ("https://example.com/a", "https://example.com/a"),
            ("//example.com/a", "//example.com/a"),
            ("/p/proxy/a", "/p/proxy/a"),
            ("/p/proxyother", "/p/proxy/p/proxyother"),
            ("mailto:a@example.com", "mailto:a@example.com"),
        ];
        for (link, expected) in table {
            assert_eq!(links.rewrite(link), expected, "{link}");
        }
    }
}
