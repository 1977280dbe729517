//! The data plane's copy of the agent's objects, in the forms in which its servers look them up.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_rules::ingress::{HostOwners, shared_hosts};
use kontiki_rules::objects;
use parking_lot::RwLock;
use rustls::sign::CertifiedKey;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::sync::watch;

use crate::network::desired::{Group, Name, Peers};
use crate::network::ingress::certificates::{self, Certificates};
use crate::network::ingress::isolation::{Fact, Isolation, Subject};
use crate::network::ingress::passwords::{Passwords, UserLists};
use crate::network::ingress::server::fallback_certificate;
use crate::network::ingress::table::Table;
use crate::network::services::driver::Services;

pub(super) struct Mirror {
    pub services: Arc<Services>,
    pub table: watch::Sender<Arc<Table>>,
    pub certificates: watch::Sender<Arc<Certificates>>,
    pub passwords: watch::Sender<Passwords>,
    pub peers: Arc<Peers>,
    pub isolation: Arc<RwLock<Isolation>>,

    ingresses: BTreeMap<Name, Arc<Ingress>>,
    classes: BTreeMap<Name, Arc<IngressClass>>,
    keys: BTreeMap<Name, Arc<CertifiedKey>>,
    fallback: Arc<CertifiedKey>,
    /// Whether `table` and `certificates` lack a change.
    is_stale: bool,
    /// The changes that `isolation` lacks. A part of them could open a pod.
    facts: Vec<(Subject, Option<Fact>)>,
}

impl Mirror {
    pub(super) fn new() -> io::Result<Self> {
        let fallback = fallback_certificate()?;
        let none = Certificates::new(
            [],
            &HostOwners::default(),
            &BTreeMap::new(),
            fallback.clone(),
        );
        Ok(Self {
            services: Arc::default(),
            table: watch::Sender::default(),
            certificates: watch::Sender::new(Arc::new(none)),
            passwords: watch::Sender::default(),
            peers: Arc::default(),
            isolation: Arc::default(),
            ingresses: BTreeMap::new(),
            classes: BTreeMap::new(),
            keys: BTreeMap::new(),
            fallback,
            is_stale: false,
            facts: Vec::new(),
        })
    }

    /// Sets an object, or removes it if there is no `json`. Changes of Ingresses, their classes,
    /// certificates and isolation take effect only with [`Self::publish`].
    pub(super) fn set(&mut self, group: Group, name: Name, json: Option<&RawValue>) {
        match group {
            Group::Service(service) => {
                let object = parse(&name, json);
                self.services.edit(service, |entry| entry.service = object);
            }
            Group::Slices(service) => {
                let slice = parse(&name, json);
                let (_namespace, name) = name;
                self.services
                    .edit(service, |entry| replace(&mut entry.slices, name, slice));
            }
            Group::Ingresses => {
                let ingress = parse(&name, json);
                replace(&mut self.ingresses, name, ingress);
                self.is_stale = true;
            }
            Group::IngressClasses => {
                let class = parse(&name, json);
                replace(&mut self.classes, name, class);
                self.is_stale = true;
            }
            Group::Certificates => {
                let key = parse::<Secret>(&name, json).and_then(|it| certificates::parse(&it).ok());
                replace(&mut self.keys, name, key.map(Arc::new));
                self.is_stale = true;
            }
            Group::Passwords => {
                let users = parse::<Secret>(&name, json).map(|it| Arc::new(UserLists::new(&it)));
                self.passwords.send_modify(|all| replace(all, name, users));
            }
            Group::Peers => self.peers = parse(&name, json).unwrap_or_default(),
            Group::Isolation(subject) => {
                let fact = parse(&name, json).and_then(Arc::into_inner);
                self.facts.push((subject, fact));
            }
        }
    }

    /// Updates the isolation, and rebuilds the routing table and the certificates if they are stale.
    pub(super) fn publish(&mut self) {
        let mut isolation = self.isolation.write();
        for (subject, fact) in std::mem::take(&mut self.facts) {
            isolation.set(subject, fact);
        }
        drop(isolation);

        if !std::mem::take(&mut self.is_stale) {
            return;
        }

        // The agent has left out the Ingresses on which building the table would panic.
        let ingresses = || self.ingresses.values().map(Arc::as_ref);
        let shared = shared_hosts(self.classes.values().map(Arc::as_ref));
        let owners = HostOwners::new(ingresses(), shared);
        let certificates =
            Certificates::new(ingresses(), &owners, &self.keys, self.fallback.clone());

        self.certificates.send_replace(Arc::new(certificates));
        self.table
            .send_replace(Arc::new(Table::new(ingresses(), &owners)));
    }
}

/// Parses an object. An unreadable object counts as absent, because an error would stop the data
/// plane again and again.
fn parse<T: DeserializeOwned>((namespace, name): &Name, json: Option<&RawValue>) -> Option<Arc<T>> {
    let parsed = objects::parse(json?.get());
    // The message of the error may quote a Secret.
    if parsed.is_err() {
        tracing::error!(namespace, name, "the data plane cannot read an object");
    }
    parsed.ok().map(Arc::new)
}

fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
