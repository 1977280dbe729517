//! Warns about ports that are less protected than their operator may think: the risk, and the flags
//! that remove it.

use super::listen::{Listener, Serves};
use super::notice::Notice;
use crate::tls::settings::TlsSettings;
use crate::url::{Address, Url};

/// Returns at most one warning for the client ports and one for the peer ports.
pub fn warnings(clients: &[Listener], peers: &[Url]) -> Vec<Notice> {
    let clients = clients
        .iter()
        .filter(|listener| listener.plaintext && listener.serves != Serves::Metrics);
    let clients = clients
        .map(|listener| &listener.address)
        .filter(|address| is_exposed(address));
    let peers = peers
        .iter()
        .filter(|url| !url.scheme().is_secure())
        .filter_map(|url| url.bind().ok());

    let warning = |addresses: Vec<String>, message: &str| {
        (!addresses.is_empty()).then(|| Notice::warn(message, &[("address", &addresses.join(","))]))
    };
    let open_to_clients = warning(
        clients.map(Address::to_string).collect(),
        "the client port is reachable from other machines without TLS: anyone can read and write all data, unless \
         authentication is enabled. Set --cert-file, --key-file, --trusted-ca-file and --client-cert-auth, with https:// in \
         --listen-client-urls; or listen on 127.0.0.1",
    );
    let open_to_peers = warning(
        peers
            .filter(is_exposed)
            .map(|address| address.to_string())
            .collect(),
        "the peer port is reachable from other machines without TLS: only members can connect, but anyone on the network \
         path can read and change their traffic. Set --peer-cert-file, --peer-key-file, --peer-trusted-ca-file and \
         --peer-client-cert-auth, with https:// in --listen-peer-urls",
    );

    open_to_clients.into_iter().chain(open_to_peers).collect()
}

/// Without the authority of `flag`, a port asks for no certificate, so it cannot restrict any.
pub(super) fn unverified(tls: &TlsSettings, flag: &str) -> Option<Notice> {
    let restricts =
        !tls.allowed_cn.is_empty() || !tls.allowed_hostname.is_empty() || tls.crl_file.is_some();
    let message = format!("allowed names and revocation lists keep nobody out without {flag}");

    (restricts && tls.trusted_ca_file.is_none()).then(|| Notice::warn(message, &[]))
}

fn is_exposed(address: &Address) -> bool {
    match address {
        Address::Tcp(address) => !address.ip().to_canonical().is_loopback(),
        Address::Unix(_) => false,
    }
}
