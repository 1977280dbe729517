//! Chooses the protocol of an upgraded connection from the request's headers.

use http::HeaderMap;
use http::header::{CONNECTION, HeaderName, SEC_WEBSOCKET_PROTOCOL, UPGRADE};

use super::channels::Encoding;
use super::status::Form;

pub(crate) const SPDY: &str = "SPDY/3.1";
pub(crate) static STREAM_PROTOCOL: HeaderName =
    HeaderName::from_static("x-stream-protocol-version");

/// How an exec or attach works over WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SocketProtocol {
    /// Empty if the client named none.
    pub name: &'static str,
    pub encoding: Encoding,
    pub form: Form,
    /// Whether the client can end its stdin.
    pub has_end: bool,
}

const fn socket(
    name: &'static str,
    encoding: Encoding,
    form: Form,
    has_end: bool,
) -> SocketProtocol {
    SocketProtocol {
        name,
        encoding,
        form,
        has_end,
    }
}

/// The protocols for exec and attach.
pub(crate) const SOCKET_PROTOCOLS: [SocketProtocol; 6] = [
    socket("v5.channel.k8s.io", Encoding::Binary, Form::Json, true),
    socket("v4.channel.k8s.io", Encoding::Binary, Form::Json, false),
    socket(
        "v4.base64.channel.k8s.io",
        Encoding::Base64,
        Form::Json,
        false,
    ),
    socket("channel.k8s.io", Encoding::Binary, Form::Text, false),
    socket("base64.channel.k8s.io", Encoding::Base64, Form::Text, false),
    socket("", Encoding::Binary, Form::Text, false),
];

/// How a port-forward works over WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortProtocol {
    /// The messages carry a SPDY connection.
    Tunnel,
    /// Two channels for each port.
    Channels(Encoding),
}

/// The protocols for port-forward.
pub(crate) const PORT_PROTOCOLS: [(&str, PortProtocol); 4] = [
    ("SPDY/3.1+portforward.k8s.io", PortProtocol::Tunnel),
    (
        "v4.channel.k8s.io",
        PortProtocol::Channels(Encoding::Binary),
    ),
    (
        "v4.base64.channel.k8s.io",
        PortProtocol::Channels(Encoding::Base64),
    ),
    ("", PortProtocol::Channels(Encoding::Binary)),
];

/// How an exec or attach works over SPDY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpdyProtocol {
    pub name: &'static str,
    pub form: Form,
    /// Whether there is a stream for the terminal's size.
    pub has_resize: bool,
}

const fn spdy(name: &'static str, form: Form, has_resize: bool) -> SpdyProtocol {
    SpdyProtocol {
        name,
        form,
        has_resize,
    }
}

pub(crate) const SPDY_PROTOCOLS: [SpdyProtocol; 4] = [
    spdy("v4.channel.k8s.io", Form::Json, true),
    spdy("v3.channel.k8s.io", Form::Text, true),
    spdy("v2.channel.k8s.io", Form::Text, false),
    spdy("channel.k8s.io", Form::Text, false),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carrier {
    WebSocket,
    Spdy,
}

/// What the client wants the connection to become. `None` if this is no such request.
pub(crate) fn carrier(headers: &HeaderMap) -> Option<Carrier> {
    let has = |name: &HeaderName, word: &str| {
        headers.get_all(name).iter().any(|value| {
            value
                .to_str()
                .is_ok_and(|v| v.to_ascii_lowercase().contains(word))
        })
    };
    match (
        has(&CONNECTION, "upgrade"),
        has(&UPGRADE, "websocket"),
        has(&UPGRADE, "spdy/3.1"),
    ) {
        (true, true, _) => Some(Carrier::WebSocket),
        (true, false, true) => Some(Carrier::Spdy),
        _ => None,
    }
}

/// Why a client and this server have no protocol in common, in the kubelet's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NegotiationError {
    #[error("unable to upgrade: header X-Stream-Protocol-Version does not exist in request")]
    NoOffer,
    #[error(
        "unable to upgrade: unable to negotiate protocol: client supports [{offered}], server \
         accepts [{accepted}]"
    )]
    Mismatch { offered: String, accepted: String },
}

/// The first protocol that the client offers and that `names` contains. A client that offers
/// nothing means `""`.
pub(crate) fn choose(
    headers: &HeaderMap,
    header: &HeaderName,
    names: &[&'static str],
) -> Result<&'static str, NegotiationError> {
    let values = headers
        .get_all(header)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut offered: Vec<&str> = values
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .collect();
    if offered.is_empty() && *header == SEC_WEBSOCKET_PROTOCOL {
        offered.push("");
    }
    if offered.is_empty() {
        return Err(NegotiationError::NoOffer);
    }

    let chosen = offered
        .iter()
        .find_map(|name| names.iter().find(|known| *known == name));
    chosen.copied().ok_or_else(|| NegotiationError::Mismatch {
        offered: offered.join(" "),
        accepted: names.join(" ").trim_end().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn the_carrier_depends_on_the_upgrade() {
        let table = [
            (
                &[("connection", "Upgrade"), ("upgrade", "SPDY/3.1")][..],
                Some(Carrier::Spdy),
            ),
            (
                &[
                    ("connection", "keep-alive, Upgrade"),
                    ("upgrade", "websocket"),
                ],
                Some(Carrier::WebSocket),
            ),
            (&[("upgrade", "websocket")], None),
            (&[("connection", "upgrade"), ("upgrade", "h2c")], None),
        ];
        for (pairs, expected) in table {
            assert_eq!(carrier(&headers(pairs)), expected, "{pairs:?}");
        }
    }

    #[test]
    fn the_first_known_protocol_of_the_client_is_chosen() {
        let names = SPDY_PROTOCOLS.map(|protocol| protocol.name);
        let spdy = |offered: &[&'static str]| {
            let pairs: Vec<_> = offered
                .iter()
                .map(|name| ("x-stream-protocol-version", *name))
                .collect();
            choose(&headers(&pairs), &STREAM_PROTOCOL, &names)
        };
        assert_eq!(
            spdy(&[
                "v5.channel.k8s.io",
                "v4.channel.k8s.io",
                "v3.channel.k8s.io"
            ]),
            Ok("v4.channel.k8s.io")
        );
        assert_eq!(
            spdy(&["v2.channel.k8s.io, v3.channel.k8s.io"]),
            Ok("v2.channel.k8s.io")
        );
        assert!(
            spdy(&["v9"])
                .unwrap_err()
                .to_string()
                .contains("client supports [v9], server accepts [v4.channel.k8s.io v3")
        );
        assert!(
            spdy(&[])
                .unwrap_err()
                .to_string()
                .contains("does not exist in request")
        );

        let names = SOCKET_PROTOCOLS.map(|protocol| protocol.name);
        assert_eq!(
            choose(&HeaderMap::new(), &SEC_WEBSOCKET_PROTOCOL, &names),
            Ok("")
        );
    }
}
