//! The agents of one development cluster, which share their machine's addresses.
//!
//! Each wants the same ports, and only one can have them. That is no conflict to warn of. So an
//! agent first claims a name in the abstract socket namespace, which the kernel frees at its end.

use std::io;
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use sha2::{Digest as _, Sha256};

/// The agents that have this address for pods. By default there are none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Siblings(pub(crate) Option<IpAddr>);

/// Keeps the siblings away until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    _name: Option<UnixDatagram>,
}

impl Siblings {
    /// `None` if a sibling has claimed the same.
    pub(crate) fn claim(self, what: &str) -> io::Result<Option<Claim>> {
        let Some(cluster) = self.0 else {
            return Ok(Some(Claim { _name: None }));
        };

        // A name has 107 bytes at most.
        let name = [
            b"kontiki-sibling-",
            &Sha256::digest(format!("{cluster} {what}"))[..],
        ]
        .concat();
        match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?) {
            Ok(name) => Ok(Some(Claim { _name: Some(name) })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_agent_of_each_cluster_holds_a_claim() {
        let [one, other] = [1, 2].map(|last| Siblings(Some(IpAddr::from([192, 0, 2, last]))));
        let what = format!("port of {}", std::process::id());

        let first = one.claim(&what).unwrap();
        assert!(first.is_some());
        assert!(one.claim(&what).unwrap().is_none());
        assert!(other.claim(&what).unwrap().is_some());
        assert!(Siblings::default().claim(&what).unwrap().is_some());
    }
}
