//! All that the annotations of an Ingress ask of the proxy. Their names and meanings are those of
//! ingress-nginx.
//!
//! Admission and the agents read them with the same code, so a warning says exactly what the agents
//! will do.

use std::time::Duration;

use http::uri::Authority;
use http::{HeaderName, StatusCode};

use super::annotations::{NGINX, Parsed, Reader, boolean, one_of};
use super::{Access, CLASS_ANNOTATION, Cors, Ingress, Paths, Template, annotation, paths};

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub access: Access,
    pub paths: Paths,
    pub redirects: Redirects,
    pub upstream: Upstream,
    pub affinity: Option<AffinityCookie>,
    pub cors: Option<Cors>,
    pub body_size_max: Option<u64>,
    /// In ingress-nginx, a canary is protected by the annotations of the Ingress with the same
    /// path.
    pub is_canary: bool,
    warnings: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Redirects {
    /// Whether to redirect to HTTPS, if the host has a certificate.
    pub prefers_https: bool,
    /// Whether to redirect to HTTPS in any case.
    pub forces_https: bool,
    /// Where `/` leads.
    pub app_root: Option<Template>,
    /// Where all requests go.
    pub elsewhere: Option<(StatusCode, Template)>,
}

/// How the proxy talks to the backends.
#[derive(Debug, Clone, Default)]
pub struct Upstream {
    pub is_grpc: bool,
    pub is_encrypted: bool,
    /// Replaces the host that the client has named.
    pub host: Option<Authority>,
    pub timeouts: Timeouts,
}

/// `None` stands for the proxy's own limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Timeouts {
    pub connect: Option<Duration>,
    /// How long a backend may be silent.
    pub read: Option<Duration>,
    /// How long a backend may accept no data.
    pub send: Option<Duration>,
}

/// The cookie that keeps a client at its pod.
#[derive(Debug, Clone)]
pub struct AffinityCookie {
    pub name: String,
    pub path: Option<String>,
    pub domain: Option<String>,
    pub max_age: Option<Duration>,
    pub same_site: Option<&'static str>,
    /// Otherwise, it is secure only over HTTPS.
    pub is_secure: bool,
}

impl Settings {
    pub fn of(ingress: &Ingress) -> Self {
        let mut reader = Reader::new(ingress);
        let access = Access::read(&mut reader, ingress);
        let mut settings = Self {
            paths: Paths::read(&mut reader),
            redirects: Redirects::read(&mut reader, ingress, &access),
            access,
            upstream: Upstream::read(&mut reader),
            affinity: AffinityCookie::read(&mut reader),
            cors: Cors::read(&mut reader),
            body_size_max: reader
                .option("proxy-body-size", size)
                .filter(|size| *size > 0),
            is_canary: reader.peek("canary").map(boolean) == Some(Ok(true)),
            warnings: Vec::new(),
        };
        (settings.access.closed, settings.warnings) = reader.finish();
        settings
    }
}

/// What the author of an Ingress has to know about its annotations.
pub fn annotation_warnings(ingress: &Ingress) -> Vec<String> {
    let settings = Settings::of(ingress);
    let of_paths = paths::warning(ingress, &settings.paths);
    settings
        .access
        .closed
        .into_iter()
        .chain(of_paths)
        .chain(settings.warnings)
        .collect()
}

impl Redirects {
    fn read(reader: &mut Reader<'_>, ingress: &Ingress, access: &Access) -> Self {
        let mut elsewhere = |name: &str, default: StatusCode| {
            let url = reader.option(name, Template::url)?;
            Some((
                reader
                    .option(&format!("{name}-code"), redirect_status)
                    .unwrap_or(default),
                url,
            ))
        };
        let elsewhere = elsewhere("temporal-redirect", StatusCode::FOUND)
            .or_else(|| elsewhere("permanent-redirect", StatusCode::MOVED_PERMANENTLY));

        let app_root = |path: &str| {
            if !path.starts_with('/') || path == "/" {
                return Err("is not a path below /".to_owned());
            }
            Template::url(&format!("$scheme://$http_host{path}"))
        };

        // Other Ingresses serve both schemes, as Kubernetes' conformance tests expect.
        let prefers_https = reader
            .option("ssl-redirect", boolean)
            .unwrap_or_else(|| is_for_nginx(ingress));
        // A certificate may cover hosts that its entry does not list, so the hosts do not count here.
        let mut entries = ingress.spec.iter().flat_map(|it| it.tls.iter().flatten());
        let guards_password = prefers_https && access.authenticates() && entries.next().is_some();

        Self {
            prefers_https,
            forces_https: reader.flag("force-ssl-redirect") || guards_password,
            app_root: reader.option("app-root", app_root),
            elsewhere,
        }
    }
}

/// Whether the Ingress has a class or an annotation of ingress-nginx, so that its author counts on
/// that controller's redirect to HTTPS. Authentication takes such an annotation.
fn is_for_nginx(ingress: &Ingress) -> bool {
    let spec = ingress.spec.as_ref();
    let class = spec.and_then(|spec| spec.ingress_class_name.as_deref());
    let class = annotation(&ingress.metadata, CLASS_ANNOTATION).or(class);

    let mut annotations = ingress.metadata.annotations.iter().flatten();
    class.is_some_and(|class| class.contains("nginx"))
        || annotations.any(|(key, _)| key.starts_with(NGINX))
}

impl Upstream {
    fn read(reader: &mut Reader<'_>) -> Self {
        let protocols = [
            ("HTTP", (false, false)),
            ("HTTPS", (false, true)),
            ("GRPC", (true, false)),
            ("GRPCS", (true, true)),
        ];
        let (is_grpc, is_encrypted) = reader
            .option("backend-protocol", |text| one_of(text, &protocols))
            .unwrap_or_default();

        let host = |text: &str| match text.parse() {
            Ok(host) if !text.contains(['$', '@']) => Ok(host),
            _ => Err("is no host name".to_owned()),
        };
        let timeouts = Timeouts {
            connect: reader.option("proxy-connect-timeout", seconds),
            read: reader.option("proxy-read-timeout", seconds),
            send: reader.option("proxy-send-timeout", seconds),
        };

        Self {
            is_grpc,
            is_encrypted,
            host: reader.option("upstream-vhost", host),
            timeouts,
        }
    }
}

impl AffinityCookie {
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.option("affinity", |text| one_of(text, &[("cookie", ())]))?;
        // Clients are never moved to balance the pods.
        reader.option("affinity-mode", |text| one_of(text, &[("persistent", ())]));

        let name = |text: &str| match text.parse::<HeaderName>() {
            Ok(_) => Ok(text.to_owned()),
            Err(_) => Err("is not the name of a cookie".to_owned()),
        };
        let expires = reader.option("session-cookie-expires", seconds);
        let same_sites = ["None", "Lax", "Strict"].map(|value| (value, value));
        Some(Self {
            name: reader
                .option("session-cookie-name", name)
                .unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
            path: reader.option("session-cookie-path", cookie_attribute),
            domain: reader.option("session-cookie-domain", cookie_attribute),
            max_age: reader.option("session-cookie-max-age", seconds).or(expires),
            same_site: reader.option("session-cookie-samesite", |text| one_of(text, &same_sites)),
            is_secure: reader.flag("session-cookie-secure"),
        })
    }
}

fn cookie_attribute(text: &str) -> Parsed<String> {
    if text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && byte != b';')
    {
        Ok(text.to_owned())
    } else {
        Err("has a character that a cookie cannot have".to_owned())
    }
}

fn redirect_status(text: &str) -> Parsed<StatusCode> {
    text.parse()
        .ok()
        .filter(StatusCode::is_redirection)
        .ok_or_else(|| "is not the status of a redirect".to_owned())
}

fn seconds(text: &str) -> Parsed<Duration> {
    let count = text
        .strip_suffix('s')
        .unwrap_or(text)
        .parse::<u32>()
        .ok()
        .filter(|count| *count > 0);
    count
        .map(|count| Duration::from_secs(count.into()))
        .ok_or_else(|| "is no positive number of seconds".to_owned())
}

fn size(text: &str) -> Parsed<u64> {
    let text = text.to_ascii_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("", 1)];
    let size = units.iter().find_map(|(unit, factor)| {
        text.strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(*factor)
    });
    size.ok_or_else(|| "is no size like 512k, 8m or 1g".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::annotations::tests::ingress;

    #[test]
    fn sizes_are_those_of_nginx() {
        for (text, expected) in [
            ("100", Some(100)),
            ("2k", Some(2048)),
            ("8M", Some(8 << 20)),
            ("1g", Some(1 << 30)),
            ("0", None),
        ] {
            let settings = Settings::of(&ingress(&[("proxy-body-size", text)]));
            assert_eq!(
                (settings.body_size_max, settings.warnings),
                (expected, Vec::new()),
                "{text}"
            );
        }
        assert!(
            ["8mb", "-1", "1.5m", "m", "99999999999999g"]
                .iter()
                .all(|text| size(text).is_err())
        );
    }
}
