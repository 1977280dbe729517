//! Keeps other local users and other web pages away from the kubeconfig's rights.
//!
//! A one-time token buys a session cookie. Browsers send a cookie to every port of a host, so
//! another user's server could learn it: a session therefore works only for the user who has
//! redeemed the token. `Host` stops DNS rebinding, and `Origin` and `Sec-Fetch-Site` stop requests
//! from pages on other ports.

use std::net::SocketAddr;

use http::{HeaderMap, Method, header};
use kontiki_admin::net;
use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;
use tokio::net::TcpStream;

/// The oldest session ends beyond this.
const SESSIONS_MAX: usize = 64;

/// The uid of the process at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller(Option<u32>);

impl Caller {
    pub(super) fn of(stream: &TcpStream, peer: SocketAddr) -> Self {
        let own = stream.local_addr().ok();
        Self(own.and_then(|own| net::owner_of_connection(peer, own)))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// The token is right. With the value of `Set-Cookie`.
    Welcome(String),
    Unknown,
    Foreign,
}

pub(super) struct Gate {
    port: u16,
    token: Mutex<String>,
    sessions: Mutex<Vec<Session>>,
}

struct Session {
    secret: String,
    /// The user whose browser has opened the link. The cookie works for no other.
    uid: u32,
}

impl Gate {
    pub(super) fn new(port: u16) -> Self {
        Self {
            port,
            token: Mutex::new(secret()),
            sessions: Mutex::default(),
        }
    }

    pub(super) fn link(&self) -> String {
        format!(
            "http://127.0.0.1:{}/?token={}",
            self.port,
            self.token.lock()
        )
    }

    pub(super) fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
        token: Option<&str>,
        caller: Caller,
    ) -> Verdict {
        if !is_own_request(method, headers) {
            return Verdict::Foreign;
        }
        let Caller(Some(uid)) = caller else {
            return Verdict::Unknown;
        };

        let name = format!("kontiki-{}=", self.port);
        let mut sessions = self.sessions.lock();
        let mut current = self.token.lock();
        if token.is_some_and(|token| is_same(token, &current)) {
            *current = secret();
            let secret = secret();
            let cookie = format!("{name}{secret}; Path=/; HttpOnly; SameSite=Lax");
            sessions.insert(0, Session { secret, uid });
            sessions.truncate(SESSIONS_MAX);
            return Verdict::Welcome(cookie);
        }

        let cookies = headers
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let mut offered = cookies
            .flat_map(|all| all.split(';'))
            .filter_map(|cookie| cookie.trim().strip_prefix(&name));
        let is_known = offered.any(|offer| {
            sessions
                .iter()
                .any(|session| is_same(offer, &session.secret) && session.uid == uid)
        });
        if is_known {
            Verdict::Admitted
        } else {
            Verdict::Unknown
        }
    }
}

/// Another page may only link to this one.
fn is_own_request(method: &Method, headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text("host").unwrap_or_default();
    // Any port, because `ssh -L` may forward another.
    let (name, port) = host.split_once(':').unwrap_or((host, "80"));
    let is_loopback = matches!(name, "127.0.0.1" | "localhost") && port.parse::<u16>().is_ok();

    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let has_own_origin =
        text("origin").map_or(is_read, |origin| origin == format!("http://{host}"));
    let is_link = is_read && text("sec-fetch-dest") == Some("document");
    is_loopback
        && has_own_origin
        && (is_link || matches!(text("sec-fetch-site"), None | Some("same-origin" | "none")))
}

fn is_same(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

fn secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[&str]) -> HeaderMap {
        let pairs = lines.iter().filter_map(|line| line.split_once(": "));
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn a_token_works_once_and_its_session_only_for_the_same_user() {
        let gate = Gate::new(6440);
        let link = gate.link();
        let token = link.split_once("token=").map(|(_, token)| token);
        let ask = |cookie: &str, token, uid| {
            gate.check(
                &Method::GET,
                &headers(&["host: 127.0.0.1:6440", &format!("cookie: a=b; {cookie}")]),
                token,
                Caller(uid),
            )
        };
        assert_eq!(ask("", Some("guess"), Some(1000)), Verdict::Unknown);

        let Verdict::Welcome(cookie) = ask("", token, Some(1000)) else {
            panic!("the token is refused")
        };
        let cookie = cookie.split(';').next().unwrap();
        assert_eq!(ask("", token, Some(1000)), Verdict::Unknown);
        assert_eq!(ask(cookie, None, Some(1000)), Verdict::Admitted);
        assert_eq!(ask(cookie, None, Some(1001)), Verdict::Unknown);
        assert_eq!(ask(cookie, None, None), Verdict::Unknown);
    }

    #[test]
    fn other_pages_can_only_link_here() {
        let own = "host: localhost:1";
        let table: [(Method, &[&str], bool); 8] = [
            (Method::GET, &[own], true),
            (
                Method::GET,
                &[
                    own,
                    "sec-fetch-site: cross-site",
                    "sec-fetch-dest: document",
                ],
                true,
            ),
            (
                Method::POST,
                &[
                    own,
                    "origin: http://localhost:1",
                    "sec-fetch-site: same-origin",
                ],
                true,
            ),
            (Method::GET, &["host: rebound.example:1"], false),
            (Method::GET, &["host: localhost:1.example"], false),
            (
                Method::GET,
                &[own, "sec-fetch-site: same-site", "sec-fetch-dest: iframe"],
                false,
            ),
            (Method::POST, &[own, "origin: http://localhost:2"], false),
            (Method::POST, &[own], false),
        ];
        for (method, lines, is_own) in table {
            assert_eq!(
                is_own_request(&method, &headers(lines)),
                is_own,
                "{method} {lines:?}"
            );
        }
    }
}
