//! Defaults of `kontiki server`: peers connect at this machine's address, store clients only from
//! this machine, and both authenticate with certificates of the store's own authority.
//!
//! Each default is one of etcd's flags, set unless the user gives it; URLs with `http` or own
//! certificates take precedence.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kontiki_admin::layout::{PEER_PORT, SERVER_DIR};
use kontiki_auth::pki::store::{MEMBER_NAME, StoreFiles};
use kontiki_store::config::flags;
use kontiki_store::config::values::{Origin, Values};
use kontiki_store::url::{Address, Url};

use super::place::AdvertisedAddress;

const CLIENT_PORT: u16 = 2379;

/// Sets the default directory, name and URLs.
pub fn complete(values: &mut Values, host_name: &str, place: &AdvertisedAddress) {
    default(values, "data-dir", SERVER_DIR);
    default(values, "name", host_name);
    default(
        values,
        "listen-peer-urls",
        &format!("https://{}", SocketAddr::new(place.address, PEER_PORT)),
    );
    let loopback = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), CLIENT_PORT);
    default(values, "listen-client-urls", &format!("https://{loopback}"));

    for (advertised, listened) in [
        ("initial-advertise-peer-urls", "listen-peer-urls"),
        ("advertise-client-urls", "listen-client-urls"),
    ] {
        let urls: Vec<String> = values
            .urls(listened)
            .iter()
            .map(|url| advertised_url(url, place))
            .collect();
        default(values, advertised, &urls.join(","));
    }
}

/// The URL to advertise for a listen URL: this machine's address, or an unspecified one such as
/// 0.0.0.0, becomes its name or address.
fn advertised_url(url: &Url, place: &AdvertisedAddress) -> String {
    match url.bind() {
        Ok(Address::Tcp(bound))
            if bound.ip().is_unspecified()
                || (bound.ip() == place.address && place.name.is_some()) =>
        {
            format!(
                "{}://{}",
                url.scheme().name(),
                place.authority(bound.port())
            )
        }
        _ => url.to_string(),
    }
}

/// The default of one of etcd's flags for the help, where it is not etcd's.
pub fn default_text(flag: &str) -> Option<&'static str> {
    Some(match flag.trim_start_matches("peer-") {
        "data-dir" => SERVER_DIR,
        "name" => "the host name",
        "listen-peer-urls" => "https, port 2380 of --address",
        "listen-client-urls" => "https://127.0.0.1:2379",
        "initial-advertise-peer-urls" => "--listen-peer-urls",
        "advertise-client-urls" => "--listen-client-urls",
        "initial-cluster" => "this server alone",
        "heartbeat-interval" => "30",
        "election-timeout" => "50 to 160",
        "cert-file" | "key-file" | "trusted-ca-file" => "issued by the server, in --data-dir",
        "client-cert-auth" | "skip-client-san-verification" => {
            "true with the server's own certificates"
        }
        "cert-allowed-cn" => MEMBER_NAME,
        "log-format" => "plain text",
        _ => return None,
    })
}

/// The sides on which the member uses TLS but the user provides no certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uncertified {
    pub clients: bool,
    pub peers: bool,
}

impl Uncertified {
    pub fn of(values: &Values) -> Self {
        let is_secure = |flag: &str| values.urls(flag).iter().any(|url| url.scheme().is_secure());
        let has_own = |flags: [&str; 2]| flags.iter().any(|flag| values.is_given(flag));
        Self {
            clients: is_secure("listen-client-urls") && !has_own(["cert-file", "auto-tls"]),
            peers: is_secure("listen-peer-urls") && !has_own(["peer-cert-file", "peer-auto-tls"]),
        }
    }

    pub fn any(self) -> bool {
        self.clients || self.peers
    }

    /// Sets the store's own certificates, and requires client certificates.
    pub fn certify(self, values: &mut Values, files: &StoreFiles) {
        let member = files.member.to_string_lossy();
        let authority = files.authority.to_string_lossy();
        for (prefix, is_uncertified) in [("", self.clients), ("peer-", self.peers)] {
            if !is_uncertified {
                continue;
            }
            default(values, &format!("{prefix}cert-file"), &member);
            default(values, &format!("{prefix}key-file"), &member);
            default(values, &format!("{prefix}trusted-ca-file"), &authority);
            default(values, &format!("{prefix}client-cert-auth"), "true");
        }

        if self.peers {
            default(values, "peer-cert-allowed-cn", MEMBER_NAME);
            // A peer may connect from any address of its machine; its common name identifies it.
            default(values, "peer-skip-client-san-verification", "true");
        }
    }
}

/// The names and addresses for the member's certificate.
pub fn certificate_names(
    values: &Values,
    host_name: &str,
    address: IpAddr,
) -> (Vec<String>, Vec<IpAddr>) {
    let mut names = vec!["localhost".to_owned(), host_name.to_owned()];
    let mut addresses = vec![
        Ipv4Addr::LOCALHOST.into(),
        Ipv6Addr::LOCALHOST.into(),
        address,
    ];

    for flag in [
        "listen-client-urls",
        "advertise-client-urls",
        "listen-peer-urls",
        "initial-advertise-peer-urls",
    ] {
        for url in values.urls(flag) {
            match url.host().parse() {
                Ok(address) => addresses.push(address),
                Err(_) if url.scheme().is_unix() => {}
                Err(_) => names.push(url.host().to_owned()),
            }
        }
    }

    names.sort();
    names.dedup();
    addresses.sort();
    addresses.dedup();
    (names, addresses)
}

/// Whether `--initial-cluster` has members other than this one.
pub fn has_other_members(values: &Values) -> bool {
    let list = if values.is_given("initial-cluster") {
        values.list("initial-cluster")
    } else {
        Vec::new()
    };
    let own = values.text("name");
    list.iter()
        .any(|entry| entry.split_once('=').is_some_and(|(name, _)| name != own))
}

/// Sets the flags of a member that joins an existing cluster.
pub fn join_existing(values: &mut Values, initial_cluster: &str) {
    default(values, "initial-cluster", initial_cluster);
    default(values, "initial-cluster-state", "existing");
}

/// Sets a flag unless the user gave it.
pub(super) fn default(values: &mut Values, name: &str, text: &str) {
    if !values.is_given(name) {
        let flag = flags::find(name).unwrap_or_else(|| panic!("there is no flag {name}"));
        let set = values.set(flag, text, Origin::CommandLine);
        set.unwrap_or_else(|error| panic!("the default {text:?} of --{name}: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn completed(given: &[(&str, &str)]) -> Values {
        let mut values = Values::default();
        for (name, text) in given {
            values
                .set(flags::find(name).unwrap(), text, Origin::CommandLine)
                .unwrap();
        }
        complete(&mut values, "first", &AdvertisedAddress::at("10.0.0.1"));
        values
    }

    fn certified(given: &[(&str, &str)]) -> Values {
        let mut values = completed(given);
        Uncertified::of(&values).certify(&mut values, &StoreFiles::in_folder(Path::new("/p")));
        values
    }

    #[test]
    fn tls_with_client_certificates_is_the_default() {
        let values = certified(&[]);

        assert_eq!(values.text("listen-peer-urls"), "https://10.0.0.1:2380");
        assert_eq!(
            values.text("initial-advertise-peer-urls"),
            "https://10.0.0.1:2380"
        );
        assert_eq!(
            values.text("advertise-client-urls"),
            "https://127.0.0.1:2379"
        );
        assert_eq!(
            (values.text("name"), values.text("data-dir")),
            ("first", SERVER_DIR)
        );
        assert!(values.bool("client-cert-auth") && values.bool("peer-client-cert-auth"));
        assert_eq!(values.text("peer-trusted-ca-file"), "/p/store-ca.crt");
        assert_eq!(values.text("peer-cert-allowed-cn"), MEMBER_NAME);
        assert_eq!(
            certificate_names(&values, "first", "10.0.0.1".parse().unwrap()).0,
            ["first", "localhost"]
        );
    }

    #[test]
    fn given_flags_override_the_defaults() {
        let values = certified(&[
            ("listen-client-urls", "http://0.0.0.0:1"),
            ("listen-peer-urls", "https://[::]:2"),
            ("peer-cert-file", "/mine"),
            ("peer-key-file", "/my"),
        ]);

        assert_eq!(values.text("advertise-client-urls"), "http://10.0.0.1:1");
        assert_eq!(
            values.text("initial-advertise-peer-urls"),
            "https://10.0.0.1:2"
        );
        assert!(!values.is_given("cert-file") && !values.bool("peer-client-cert-auth"));
        assert_eq!(values.text("peer-cert-file"), "/mine");
    }

    #[test]
    fn other_members_of_the_initial_cluster_are_detected() {
        let with = |cluster| completed(&[("initial-cluster", cluster)]);
        assert!(has_other_members(&with(
            "first=https://a:1,second=https://b:1"
        )));
        assert!(
            !has_other_members(&with("first=https://a:1")) && !has_other_members(&completed(&[]))
        );
    }
}
