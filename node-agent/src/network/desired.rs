//! What the drivers want the [data plane](super::data_plane) to know and to serve.
//!
//! A driver states the current objects of a [`Group`], and only the changed objects are sent. Changes
//! that have not been taken yet replace each other, so a slow data plane needs no queue.
//!
//! The agent binds all sockets and keeps them open. A data plane that crashes therefore costs no
//! port, and a driver can report a port that it cannot have.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use kontiki_rules::gateway::Listener;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::Notify;

use super::ingress::isolation::Subject;
use super::services::ServiceName;

/// The namespace and the name of an object.
pub(crate) type Name = (String, String);

/// Objects of one kind that a driver replaces together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Group {
    Service(ServiceName),
    Slices(ServiceName),
    Ingresses,
    IngressClasses,
    /// The Secrets with the certificates of Ingresses.
    Certificates,
    /// The Secrets with the users and passwords of Ingresses.
    Passwords,
    /// One object without a name, of the type [`Peers`].
    Peers,
    /// One fact without a name, about where the proxy may connect.
    Isolation(Subject),
}

/// What the data plane knows about other nodes.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peers {
    /// The agents' ports of some that are healthy.
    pub agents: Vec<SocketAddr>,
    /// The ranges of all their pods, and of this node's.
    pub ranges: Vec<String>,
    pub own_ranges: Vec<String>,
    pub own_address: Option<IpAddr>,
}

/// Something that the data plane serves. The next release finds inherited sockets by this JSON, so
/// a variant never changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Port {
    DnsOverUdp(IpAddr),
    DnsOverTcp(IpAddr),
    Ingress(SocketAddr),
    /// The bridge's address, and the Service's port that leads there.
    Gateway(IpAddr, ServiceName, u16),
    HealthCheck(ServiceName, u16),
    /// The address of a load balancer. It has no socket to inherit.
    Arp(IpAddr),
}

/// How a [`Port`] is served.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Job {
    DnsOverUdp,
    DnsOverTcp,
    Ingress {
        is_encrypted: bool,
    },
    Gateway {
        number: u16,
        listeners: Vec<Listener>,
    },
    HealthCheck {
        response: String,
    },
    Arp(IpAddr),
}

/// A bound socket, which stays open for as long as any part of the agent holds it.
pub(crate) type Socket = Arc<OwnedFd>;

/// An object of any kind. It is serialised only when it is sent.
pub(crate) trait Object: Send + Sync {
    fn json(&self) -> Box<RawValue>;
}

impl<T: Serialize + Send + Sync> Object for T {
    fn json(&self) -> Box<RawValue> {
        serde_json::value::to_raw_value(self).expect("invariant: an object of the API is JSON")
    }
}

/// The job of a port, with its socket if the job listens.
#[derive(Clone)]
pub(crate) struct Served {
    pub job: Arc<Job>,
    pub socket: Option<Socket>,
}

/// The latest state of an object that has changed.
pub(crate) struct Change {
    pub group: Group,
    pub name: Name,
    pub object: Option<Arc<dyn Object>>,
}

/// The changes since the previous batch. `None` is a removal.
#[derive(Default)]
pub(crate) struct Batch {
    pub objects: Vec<Change>,
    pub ports: Vec<(Port, Option<Served>)>,
    /// The sockets of closed ports. Until the data plane has closed its copies, their addresses
    /// cannot be bound again, so [`Desired::socket`] must still find them.
    _closing: Vec<Socket>,
}

impl Batch {
    pub(crate) fn len(&self) -> usize {
        self.objects.len() + self.ports.len()
    }
}

/// The state that the data plane should have, and which parts of it have not been sent yet.
#[derive(Default)]
pub(crate) struct Desired {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<Group, BTreeMap<Name, Arc<dyn Object>>>,
    ports: BTreeMap<Port, Served>,
    unsent_objects: BTreeSet<(Group, Name)>,
    unsent_ports: BTreeSet<Port>,
    /// The sockets that are served, inherited or closing.
    sockets: BTreeMap<Port, Weak<OwnedFd>>,
    closing: Vec<Socket>,
    peers: Arc<Peers>,
}

impl Desired {
    /// Replaces the objects of a group. An object in the same allocation counts as unchanged.
    pub(crate) fn set<T: Object + 'static>(
        &self,
        group: Group,
        objects: impl IntoIterator<Item = (Name, Arc<T>)>,
    ) {
        let mut state = self.state.lock();
        let mut old = state.objects.remove(&group).unwrap_or_default();

        let mut new = BTreeMap::new();
        for (name, object) in objects {
            let object: Arc<dyn Object> = object;
            let previous = old.remove(&name);
            if !previous.is_some_and(|previous| Arc::ptr_eq(&previous, &object)) {
                state.unsent_objects.insert((group.clone(), name.clone()));
            }
            new.insert(name, object);
        }

        let removed = old.into_keys().map(|name| (group.clone(), name));
        state.unsent_objects.extend(removed);
        if !new.is_empty() {
            state.objects.insert(group, new);
        }
        self.changed.notify_one();
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.state.lock().peers.agents.is_empty()
    }

    /// Sets [`Group::Peers`].
    pub(crate) fn set_peers(&self, peers: Peers) {
        if *self.state.lock().peers != peers {
            let peers = Arc::new(peers);
            self.state.lock().peers = peers.clone();
            self.set(Group::Peers, [(Name::default(), peers)]);
        }
    }

    /// Returns the socket that the port has already, or else binds a socket.
    pub(crate) fn socket(
        &self,
        port: &Port,
        bind: impl FnOnce() -> io::Result<OwnedFd>,
    ) -> io::Result<Socket> {
        let mut state = self.state.lock();
        if let Some(socket) = state.sockets.get(port).and_then(Weak::upgrade) {
            return Ok(socket);
        }

        let socket = Arc::new(bind()?);
        state.sockets.retain(|_, socket| socket.strong_count() > 0);
        state.sockets.insert(port.clone(), Arc::downgrade(&socket));
        Ok(socket)
    }

    /// Starts to serve a port, or changes how. The objects that were set before arrive first.
    pub(crate) fn serve(&self, port: Port, job: Job, socket: Option<Socket>) {
        let mut state = self.state.lock();
        let job = Arc::new(job);
        state.ports.insert(port.clone(), Served { job, socket });
        state.unsent_ports.insert(port);
        self.changed.notify_one();
    }

    /// Stops serving a port. No guard does so when it is dropped, because the drivers of an agent
    /// that stops must close nothing.
    pub(crate) fn close(&self, port: &Port) {
        let mut state = self.state.lock();
        if let Some(served) = state.ports.remove(port) {
            state.closing.extend(served.socket);
            state.unsent_ports.insert(port.clone());
            self.changed.notify_one();
        }
    }

    /// Offers a predecessor's socket to [`Self::socket`], for as long as the caller keeps it.
    pub(crate) fn inherit(&self, port: Port, socket: &Socket) {
        self.state
            .lock()
            .sockets
            .insert(port, Arc::downgrade(socket));
    }

    /// Sends everything again, for a data plane that knows nothing yet.
    pub(crate) fn resend_all(&self) {
        let state = &mut *self.state.lock();
        state.unsent_ports = state.ports.keys().cloned().collect();
        for (group, objects) in &state.objects {
            let keys = objects.keys().map(|name| (group.clone(), name.clone()));
            state.unsent_objects.extend(keys);
        }
    }

    /// Returns the changes that have not been sent, and counts them as sent.
    pub(crate) fn take_batch(&self) -> Batch {
        let mut state = self.state.lock();
        let mut batch = Batch {
            _closing: std::mem::take(&mut state.closing),
            ..Batch::default()
        };

        for (group, name) in std::mem::take(&mut state.unsent_objects) {
            let objects = state.objects.get(&group);
            let object = objects.and_then(|objects| objects.get(&name)).cloned();
            batch.objects.push(Change {
                group,
                name,
                object,
            });
        }

        for port in std::mem::take(&mut state.unsent_ports) {
            let served = state.ports.get(&port).cloned();
            batch.ports.push((port, served));
        }
        batch
    }

    /// Waits until there may be a new batch.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

pub(crate) fn listen_for_tcp(address: SocketAddr) -> io::Result<OwnedFd> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    // The longest queue that the kernel allows: connections wait there while a data plane starts.
    rustix::net::listen(&listener, i32::MAX)?;
    Ok(listener.into())
}

pub(crate) fn listen_for_udp(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

pub(crate) fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    Ok(rustix::net::getsockname(socket)?.try_into()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str, object: &Arc<u8>) -> (Name, Arc<u8>) {
        ((String::new(), name.to_owned()), object.clone())
    }

    fn sent(desired: &Desired) -> Vec<String> {
        let describe = |change: &Change| {
            let (_namespace, name) = &change.name;
            match &change.object {
                Some(object) => format!("{name}={}", object.json()),
                None => format!("-{name}"),
            }
        };
        desired.take_batch().objects.iter().map(describe).collect()
    }

    #[test]
    fn only_the_last_change_of_an_object_is_sent() {
        let desired = Desired::default();
        let [one, two, three] = [1, 2, 3].map(Arc::new);
        desired.set(
            Group::Ingresses,
            ["a", "b", "c"].map(|name| named(name, &one)),
        );
        assert_eq!(sent(&desired), ["a=1", "b=1", "c=1"]);

        desired.set(Group::Ingresses, [named("a", &one), named("b", &two)]);
        desired.set(Group::Ingresses, [named("a", &one), named("b", &three)]);
        assert_eq!(sent(&desired), ["b=3", "-c"]);

        desired.resend_all();
        assert_eq!(sent(&desired), ["a=1", "b=3"]);
    }

    #[test]
    fn a_closed_port_keeps_its_socket_until_the_data_plane_has_taken_the_batch() {
        let desired = Desired::default();
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let port = Port::Ingress(address);
        let refuse = || Err(io::ErrorKind::AddrInUse.into());
        let socket = desired.socket(&port, || listen_for_tcp(address)).unwrap();
        desired.serve(
            port.clone(),
            Job::Ingress {
                is_encrypted: false,
            },
            Some(socket),
        );

        desired.close(&port);
        let batch = desired.take_batch();
        assert!(desired.socket(&port, refuse).is_ok());

        drop(batch);
        assert!(desired.socket(&port, refuse).is_err());
    }

    #[test]
    fn ports_have_the_names_by_which_the_next_release_inherits_them() {
        let address = IpAddr::from([10, 244, 0, 1]);
        let service = || ServiceName {
            namespace: "n".to_owned(),
            name: "s".to_owned(),
        };
        let ports = [
            Port::DnsOverUdp(address),
            Port::DnsOverTcp(address),
            Port::Ingress((address, 80).into()),
            Port::Gateway(address, service(), 443),
            Port::HealthCheck(service(), 30000),
        ];

        assert_eq!(
            ports.map(|port| port.json().to_string()),
            [
                r#"{"DnsOverUdp":"10.244.0.1"}"#,
                r#"{"DnsOverTcp":"10.244.0.1"}"#,
                r#"{"Ingress":"10.244.0.1:80"}"#,
                r#"{"Gateway":["10.244.0.1",{"namespace":"n","name":"s"},443]}"#,
                r#"{"HealthCheck":[{"namespace":"n","name":"s"},30000]}"#,
            ]
        );
    }
}
