//! An NFS share, and the arguments with which `mount` mounts it.

use std::net::{IpAddr, Ipv6Addr};

use k8s_openapi::api::core::v1::NFSVolumeSource;

use super::NfsError;

pub(super) const INSTALL: &str = "install mount.nfs on the node (package nfs-common or nfs-utils)";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Share {
    /// A name or an address, without brackets.
    pub server: String,
    pub path: String,
    pub is_read_only: bool,
    options: Vec<String>,
}

impl Share {
    /// Each of `options` may be several, with commas.
    pub(crate) fn new(source: NFSVolumeSource, options: &[String]) -> Self {
        let options = options
            .iter()
            .flat_map(|option| option.split(','))
            .map(str::trim);
        // `bg` reports success before the share is mounted.
        let options = options
            .filter(|option| !matches!(*option, "" | "bg"))
            .map(str::to_owned)
            .collect();

        let server = source
            .server
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        Self {
            server,
            path: source.path,
            is_read_only: source.read_only == Some(true),
            options,
        }
    }

    /// `server:/path`. The API accepts any text as server, which `mount` must not take for anything
    /// else.
    pub(super) fn source(&self) -> Result<String, NfsError> {
        let Self { server, path, .. } = self;
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if server.parse::<Ipv6Addr>().is_ok() {
            Ok(format!("[{server}]:{path}"))
        } else if server.starts_with(|first: char| first.is_ascii_alphanumeric())
            && server.chars().all(is_plain)
        {
            Ok(format!("{server}:{path}"))
        } else {
            Err(NfsError::Server(server.clone()))
        }
    }

    /// The options for a node with `mount.nfs`. That would retry in silence, while the agent
    /// retries with Events.
    pub(super) fn helper_options(&self) -> String {
        self.options_with(self.value("retry").is_none().then(|| "retry=0".to_owned()))
    }

    /// The options to try in turn on a node without `mount.nfs`. The kernel neither resolves names
    /// nor negotiates.
    pub(super) fn kernel_options(&self, addresses: &[IpAddr]) -> Result<Vec<String>, NfsError> {
        let versions: &[&str] = match self.value("vers").or(self.value("nfsvers")) {
            None => &[",vers=4.2", ",vers=4.1", ",vers=4.0"],
            Some("4") if self.value("minorversion").is_none() => {
                &[",vers=4.2", ",vers=4.1", ",vers=4.0"]
            }
            Some(version) if version.starts_with('4') => &[""],
            Some(version) => return Err(NfsError::Version(version.to_owned())),
        };

        let own = addresses.iter().flat_map(|ip| {
            versions
                .iter()
                .map(move |version| format!("addr={ip}{version}"))
        });
        Ok(own.map(|own| self.options_with(Some(own))).collect())
    }

    /// Of options that contradict each other, the last counts.
    fn options_with(&self, own: Option<String>) -> String {
        let all = self
            .options
            .iter()
            .cloned()
            .chain(own)
            .chain(self.is_read_only.then(|| "ro".to_owned()));
        all.collect::<Vec<_>>().join(",")
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .rev()
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(server: &str, options: &[&str]) -> Share {
        let source = NFSVolumeSource {
            server: server.to_owned(),
            path: "/a b".to_owned(),
            read_only: None,
        };
        Share::new(
            source,
            &Vec::from_iter(options.iter().map(|option| (*option).to_owned())),
        )
    }

    #[test]
    fn a_server_is_a_name_or_an_address() {
        let sources = ["nas.example", "192.0.2.1", "fd00::1", "[fd00::1]"]
            .map(|it| share(it, &[]).source().unwrap());
        assert_eq!(
            sources,
            [
                "nas.example:/a b",
                "192.0.2.1:/a b",
                "[fd00::1]:/a b",
                "[fd00::1]:/a b"
            ]
        );
        for server in ["", "--bind", "/etc", "nas:2049", "a,b", "LABEL=x", "a b"] {
            let error = share(server, &[]).source().unwrap_err().to_string();
            assert!(error.contains("is neither a host name"), "{error}");
        }
    }

    #[test]
    fn options_are_completed_for_the_helper_or_for_the_kernel() {
        let read_only = Share {
            is_read_only: true,
            ..share("nas", &["rw, hard", "bg"])
        };
        assert_eq!(read_only.helper_options(), "rw,hard,retry=0,ro");
        assert_eq!(share("nas", &["retry=1"]).helper_options(), "retry=1");

        let direct =
            |options: &[&str]| share("nas", options).kernel_options(&[Ipv6Addr::LOCALHOST.into()]);
        assert_eq!(
            direct(&[]).unwrap(),
            [
                "addr=::1,vers=4.2",
                "addr=::1,vers=4.1",
                "addr=::1,vers=4.0"
            ]
        );
        assert_eq!(direct(&["nfsvers=4.1"]).unwrap(), ["nfsvers=4.1,addr=::1"]);
        assert!(
            direct(&["vers=3"])
                .unwrap_err()
                .to_string()
                .contains("nfs-common")
        );
    }
}
