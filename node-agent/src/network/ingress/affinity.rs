//! Keeps a client at its pod with a cookie.
//!
//! The cookie is a digest of the pod's address, so all nodes understand it without shared state.

use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use http::header::{COOKIE, HeaderMap, HeaderValue};
use kontiki_rules::ingress::AffinityCookie;
use sha2::{Digest as _, Sha256};

use super::table::Comparison;
use super::visit::RoutedRequest;

/// Moves the client's pod to the front, and returns it if it is still there.
pub(crate) fn prefer(
    cookie: &AffinityCookie,
    headers: &HeaderMap,
    pods: &mut [SocketAddr],
) -> Option<SocketAddr> {
    let pairs = headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    // Other paths of the host may have set cookies of the same name.
    let values = pairs.filter_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(cookie.name.as_bytes())?
            .strip_prefix(b"=")
    });
    let values: Vec<_> = values.collect();

    let at = pods
        .iter()
        .position(|pod| values.contains(&digest(*pod).as_bytes()))?;
    pods[..=at].rotate_right(1);
    Some(pods[0])
}

/// The `Set-Cookie` that leads the client back to `pod`.
pub(crate) fn set_cookie(
    cookie: &AffinityCookie,
    visit: &RoutedRequest,
    pod: SocketAddr,
) -> Option<HeaderValue> {
    let of_rule = match visit.rule.comparison {
        Comparison::Exact(_) | Comparison::Prefix(_) => &visit.rule.path,
        // Browsers would not apply the path to the same requests.
        Comparison::Start(_) | Comparison::Pattern(_) | Comparison::Unsupported(_) => "/",
    };

    let parts = [
        Some(format!("{}={}", cookie.name, digest(pod))),
        Some(format!(
            "Path={}",
            cookie.path.as_deref().unwrap_or(of_rule)
        )),
        cookie
            .domain
            .as_ref()
            .map(|domain| format!("Domain={domain}")),
        cookie
            .max_age
            .map(|age| format!("Max-Age={}", age.as_secs())),
        cookie.same_site.map(|value| format!("SameSite={value}")),
        (cookie.is_secure || visit.client.is_encrypted).then(|| "Secure".to_owned()),
        Some("HttpOnly".to_owned()),
    ];
    parts
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join("; ")
        .into_bytes()
        .try_into()
        .ok()
}

fn digest(pod: SocketAddr) -> String {
    HEXLOWER.encode(&Sha256::digest(pod.to_string())[..16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::ingress::visit::tests::{ingress, visit};

    #[test]
    fn a_cookie_leads_back_to_its_pod_while_that_exists() {
        let annotations = [
            ("affinity", "cookie"),
            ("session-cookie-name", "route"),
            ("session-cookie-expires", "60"),
        ];
        let visit = visit(&ingress("/app", &annotations), "https://shop.org/app/a");
        let cookie = visit.rule.settings.affinity.as_ref().unwrap();
        let [a, b, c] = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 80)));
        let set = set_cookie(cookie, &visit, c).unwrap();
        let (pair, attributes) = set.to_str().unwrap().split_once("; ").unwrap();
        assert_eq!(attributes, "Path=/app; Max-Age=60; Secure; HttpOnly");

        let headers = HeaderMap::from_iter([(
            COOKIE,
            format!("ä=1; route=old; {pair}")
                .into_bytes()
                .try_into()
                .unwrap(),
        )]);
        let mut pods = [a, b, c];
        assert_eq!(
            (prefer(cookie, &headers, &mut pods), pods),
            (Some(c), [c, a, b])
        );
        assert_eq!(prefer(cookie, &headers, &mut [a, b]), None);
    }
}
