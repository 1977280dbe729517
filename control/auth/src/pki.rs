//! Keys and certificates: the CAs that all servers share, and the certificates they issue.
//!
//! There are two CAs. The cluster CA signs certificates of API servers, administrators and nodes.
//! Its key and the ServiceAccount signing key are stored under `/kontiki/pki/`; the first server
//! creates them, so that all servers accept the same credentials. They are also cached in the data
//! directory, from which a new store is seeded after the old one is lost. The store's own CA
//! ([`store`]) exists only on the servers' disks. A rotation replaces the keys inside a running
//! [`ClusterPki`].

mod ca;
mod cluster_keys;
mod current;
mod keys;
mod kubeconfig;
mod node_verifier;
pub mod pem;
mod renewing;
mod requested;
pub mod store;
mod succession;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_rules::names;
use kontiki_tls::user::CLUSTER_CA_NAME;
use kontiki_tls::verifier::{ClientAuth, of_clients, of_servers};
use kontiki_tls::{KeyPairError, Roots, key_pair_from_pem};
use parking_lot::Mutex;
use rcgen::ExtendedKeyUsagePurpose;
use rustls::server::ResolvesServerCert;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;

use self::ca::{CertificateAuthority, Subject};
pub use self::ca::{check_authority, expiry, is_valid_at, names_address, renewal_time, request};
pub use self::cluster_keys::{ClusterKeys, StoreTransport};
pub use self::current::CurrentTls;
pub use self::keys::{ServerKeys, adopt_keys, private_folder};
pub use self::kubeconfig::{agent_kubeconfig, kubeconfig, kubeconfig_in, write_private};
use self::node_verifier::NodeVerifier;
pub use self::pem::fingerprints;
pub use self::renewing::RenewingCertificate;
use self::signer::{Epoch, Signer};
use crate::authentication::certificate::{Mark, extensions};
use crate::authentication::token::{KeyError, SigningKey};
use crate::authentication::user::{ADMINISTRATOR, MASTERS, NODES};
use crate::authentication::{Authenticator, user};

/// Cluster IP of `default/kubernetes`, the first of the default range.
const SERVICE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 1));
const NODE_DOMAIN: &str = ".node.kontiki.internal";
/// A DNS name in every API server's certificate and in no other. Nodes and joining machines verify
/// it at any address.
pub const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// Why keys or certificates are unavailable.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("store: {0}")]
    Store(#[from] tonic::Status),
    #[error("store: {0} is missing or not text")]
    Incomplete(&'static str),
    #[error("{path}: {source}")]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("invalid certificate")]
    Unreadable,
    #[error("invalid node name {0:?}: use lower-case letters, digits, '-' and '.'")]
    NodeName(String),
    #[error("encryption keys: {0}")]
    Encryption(String),
    #[error("pem: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    #[error("tls: {0}")]
    Tls(#[from] rustls::Error),
    #[error("tls: {0}")]
    ClientVerifier(#[from] rustls::server::VerifierBuilderError),
    #[error(transparent)]
    SigningKey(#[from] KeyError),
}

impl From<KeyPairError> for PkiError {
    fn from(error: KeyPairError) -> Self {
        Self::Tls(rustls::Error::General(error.to_string()))
    }
}

/// A certificate chain and its private key, both PEM.
#[derive(Clone)]
pub struct Identity {
    pub cert_pem: String,
    pub key_pem: String,
}

impl Identity {
    pub fn key_pair(&self) -> Result<Arc<CertifiedKey>, PkiError> {
        Ok(key_pair_from_pem(
            self.cert_pem.as_bytes(),
            self.key_pem.as_bytes(),
        )?)
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("cert_pem", &self.cert_pem)
            .finish_non_exhaustive()
    }
}

/// The keys that all servers of a cluster share.
pub struct ClusterPki {
    ca: Arc<CertificateAuthority>,
    /// No rotation replaces it.
    front_proxy: Option<Arc<CertificateAuthority>>,
    signing_key: Arc<SigningKey>,
    /// The certificates of the trusted CAs. They are leaked, a kilobyte per rotation, so that
    /// callers can borrow them.
    trusted: watch::Sender<&'static str>,
    loaded: Mutex<ClusterKeys>,
}

/// Certificates from outside of the cluster, for an API server that another program has set up.
#[derive(Clone)]
pub struct GivenTls {
    pub cert_pem: String,
    pub key_pem: String,
    /// Trusted for clients besides the cluster's CA. It may be empty.
    pub client_ca_pem: String,
}

impl std::fmt::Debug for GivenTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GivenTls").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ClusterPki {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterPki")
            .field("trusted", &self.ca_pem())
            .finish_non_exhaustive()
    }
}

impl ClusterPki {
    /// Reads the keys from the store, or creates them on the first server, and caches them in
    /// `folder`. Issued certificates are valid for `lifetime`.
    pub async fn open<T: StoreTransport>(
        store: KvClient<T>,
        folder: &Path,
        lifetime: Duration,
    ) -> Result<Self, PkiError> {
        let proposal = match ClusterKeys::cached(folder)? {
            Some(keys) => keys,
            None => ClusterKeys::create()?,
        };
        let keys = proposal.store_if_absent(store, folder).await?;
        keys.cache(folder)?;
        Self::from_keys(keys, lifetime)
    }

    /// Reads the keys from the store without caching them on disk.
    pub async fn fetch<T: StoreTransport>(
        store: KvClient<T>,
        lifetime: Duration,
    ) -> Result<Self, PkiError> {
        Self::from_keys(ClusterKeys::fetch(store).await?, lifetime)
    }

    /// Reads the keys cached in a server's `pki` folder, if any.
    pub fn cached(folder: &Path, lifetime: Duration) -> Result<Option<Self>, PkiError> {
        ClusterKeys::cached(folder)?
            .map(|keys| Self::from_keys(keys, lifetime))
            .transpose()
    }

    fn from_keys(keys: ClusterKeys, lifetime: Duration) -> Result<Self, PkiError> {
        let signing_key = Arc::new(SigningKey::from_pem(&keys.service_account_key)?);
        let ca = Arc::new(CertificateAuthority::new(
            &keys.authority(),
            &keys.ca_chain,
            lifetime,
        )?);
        let front_proxy = keys.front_proxy.as_ref();
        let front_proxy = front_proxy.map(|keys| CertificateAuthority::new(keys, "", lifetime));
        let trusted = watch::Sender::new(&*keys.ca_cert.clone().leak());

        Ok(Self {
            ca,
            front_proxy: front_proxy.transpose()?.map(Arc::new),
            signing_key,
            trusted,
            loaded: Mutex::new(keys),
        })
    }

    /// Takes over the keys in the store if they have changed, and caches them in `folder`.
    pub async fn reload<T: StoreTransport>(
        &self,
        store: KvClient<T>,
        folder: &Path,
    ) -> Result<(), PkiError> {
        let keys = ClusterKeys::fetch(store).await?;
        if *self.loaded.lock() != keys {
            keys.cache(folder)?;
            self.replace(keys)?;
        }
        Ok(())
    }

    fn replace(&self, keys: ClusterKeys) -> Result<(), PkiError> {
        self.signing_key.replace(&keys.service_account_key)?;
        self.ca.replace(&keys.authority(), &keys.ca_chain)?;
        if keys.ca_cert != self.ca_pem() {
            self.trusted.send_replace(keys.ca_cert.clone().leak());
        }
        *self.loaded.lock() = keys;
        Ok(())
    }

    /// The CA certificate, PEM. During a rotation, a second one follows, which is also trusted.
    pub fn ca_pem(&self) -> &'static str {
        *self.trusted.borrow()
    }

    /// Follows [`Self::ca_pem`].
    #[must_use]
    pub fn ca_changes(&self) -> watch::Receiver<&'static str> {
        self.trusted.subscribe()
    }

    /// Names the CA that issues certificates now.
    pub fn authority_id(&self) -> String {
        pem::id(self.ca_pem())
    }

    /// Waits until a rotation has retired the CA of a client's certificate chain.
    pub async fn distrusted(&self, chain: &[CertificateDer<'_>]) {
        let mut changes = self.ca_changes();
        while let Some((leaf, rest)) = chain.split_first()
            && changes.changed().await.is_ok()
        {
            let verifier = self.client_verifier();
            if verifier.is_ok_and(|verifier| {
                verifier
                    .verify_client_cert(leaf, rest, UnixTime::now())
                    .is_err()
            }) {
                return;
            }
        }
        // A client without a certificate is never distrusted.
        std::future::pending().await
    }

    /// The key for ServiceAccount tokens.
    pub fn signing_key(&self) -> Arc<SigningKey> {
        Arc::clone(&self.signing_key)
    }

    /// Signs certificates for controllers.
    pub fn signer(&self) -> Signer {
        self.signer_with_epochs(|_| 0, |_| 0)
    }

    /// Like [`Self::signer`], in a cluster that may have locked out nodes and users. The arguments
    /// look up the current epochs of their names.
    pub fn signer_with_epochs(
        &self,
        node_epoch: impl Fn(&str) -> u64 + Send + Sync + 'static,
        user_epoch: impl Fn(&str) -> u64 + Send + Sync + 'static,
    ) -> Signer {
        let ca = Arc::clone(&self.ca);

        Signer::new(move |order, requester| {
            let mark = order.epoch.as_ref().map(|epoch| match epoch {
                Epoch::Inherited(epoch) => Mark::Epoch(*epoch),
                Epoch::Current { node } => Mark::Epoch(node_epoch(node)),
            });

            let request = requested::read(&order.request_pem).map_err(|error| error.to_string())?;
            let holder = request.subject.common_name();
            let lineage = requester.issued_to(holder, user_epoch(holder));

            ca.fill(order, extensions(mark, &lineage))
                .map_err(|error| error.to_string())
        })
    }

    /// An authenticator that uses these keys.
    pub fn authenticator(&self) -> Authenticator {
        Authenticator::new(self.signing_key())
    }

    /// `CN=system:node:NAME, O=system:nodes`: client certificate of a node agent, also used by its
    /// HTTPS server.
    pub fn issue_agent(&self, node_name: &str) -> Result<Identity, PkiError> {
        as_agent(node_name, &[], |subject| self.ca.issue(subject))
    }

    /// Works like [`Self::issue_agent`], for a key that never leaves the agent's machine.
    /// `request_pem` is the signing request.
    pub fn grant_agent(&self, node_name: &str, request_pem: &str) -> Result<String, PkiError> {
        self.grant_agent_at(node_name, &[], request_pem)
    }

    /// The caller must know that the addresses are the node's: the certificate passes for any
    /// server there.
    pub(crate) fn grant_agent_at(
        &self,
        node_name: &str,
        addresses: &[IpAddr],
        request_pem: &str,
    ) -> Result<String, PkiError> {
        as_agent(node_name, addresses, |subject| {
            self.ca.grant(subject, request_pem)
        })
    }

    /// A node agent's kubeconfig, for `kontiki dev`.
    pub fn agent_kubeconfig(
        &self,
        node_name: &str,
        servers: &[String],
    ) -> Result<String, PkiError> {
        self.agent_kubeconfig_at(node_name, &[], servers)
    }

    /// Like [`Self::agent_kubeconfig`], with a certificate that is also valid for the node's
    /// addresses.
    pub fn agent_kubeconfig_at(
        &self,
        node_name: &str,
        addresses: &[IpAddr],
        servers: &[String],
    ) -> Result<String, PkiError> {
        let identity = as_agent(node_name, addresses, |subject| self.ca.issue(subject))?;
        Ok(agent_kubeconfig(
            self.ca_pem(),
            node_name,
            &identity,
            servers,
        ))
    }

    /// The cluster administrator's kubeconfig.
    pub fn admin_kubeconfig(&self, servers: &[String]) -> Result<String, PkiError> {
        Ok(kubeconfig(
            self.ca_pem(),
            ADMINISTRATOR,
            &self.issue_admin()?,
            servers,
        ))
    }

    /// Server TLS of an API server, for these names and the standard ones. The certificate renews
    /// itself.
    pub fn api_tls(
        &self,
        hostnames: Vec<String>,
        addresses: Vec<IpAddr>,
    ) -> Result<ServerConfig, PkiError> {
        let ca = self.ca.clone();
        self.server_tls(RenewingCertificate::new(move || {
            issue_server(&ca, &hostnames, &addresses)
        })?)
    }

    /// Works like [`Self::api_tls`], with a certificate that never renews.
    pub fn given_api_tls(&self, given: &GivenTls) -> Result<ServerConfig, PkiError> {
        let roots =
            Roots::from_pem(format!("{}\n{}", self.ca_pem(), given.client_ca_pem).as_bytes())?;
        let serving = key_pair_from_pem(given.cert_pem.as_bytes(), given.key_pem.as_bytes())?;
        Ok(api_server(
            of_clients(roots, ClientAuth::Optional),
            Arc::new(SingleCertAndKey::from(serving)),
        ))
    }

    /// Client TLS for connections to node agents, which accept [`AGENT_CLIENT_NAME`]. The
    /// certificate renews itself.
    pub fn agent_client_tls(&self) -> Result<ClientConfig, PkiError> {
        let ca = self.ca.clone();
        let identity = RenewingCertificate::new(move || issue_agent_client(&ca))?;

        let mut tls = kontiki_tls::client(of_servers(NodeVerifier(self.roots()?)), None);
        tls.client_auth_cert_resolver = identity;
        Ok(tls)
    }

    /// Client TLS for aggregated API servers, which trust the headers of [`Self::proxy_identity`].
    pub fn proxy_client_tls(&self) -> Result<ClientConfig, PkiError> {
        let mut tls = self.agent_client_tls()?;
        if let Some(ca) = self.front_proxy.clone() {
            tls.client_auth_cert_resolver = RenewingCertificate::new(move || {
                ca.issue(&Subject {
                    name: FRONT_PROXY_CLIENT_NAME,
                    usages: &[ExtendedKeyUsagePurpose::ClientAuth],
                    ..Subject::default()
                })
            })?;
        }
        Ok(tls)
    }

    /// The CAs, in PEM, and the common name of the certificate in [`Self::proxy_client_tls`].
    pub fn proxy_identity(&self) -> (String, &'static str) {
        match &self.loaded.lock().front_proxy {
            Some(ca) => (ca.cert.clone(), FRONT_PROXY_CLIENT_NAME),
            None => (self.ca_pem().to_owned(), AGENT_CLIENT_NAME),
        }
    }

    /// Requests a client certificate, but does not require one. ALPN h2, http/1.1.
    fn server_tls(&self, serving: Arc<RenewingCertificate>) -> Result<ServerConfig, PkiError> {
        Ok(api_server(self.client_verifier()?, serving))
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
        Ok(of_clients(self.roots()?, ClientAuth::Optional))
    }

    fn roots(&self) -> Result<Roots, PkiError> {
        Ok(Roots::from_pem(self.ca_pem().as_bytes())?)
    }
}

fn api_server(
    clients: Arc<dyn ClientCertVerifier>,
    serving: Arc<dyn ResolvesServerCert>,
) -> ServerConfig {
    let mut tls = kontiki_tls::server(Some(clients)).with_cert_resolver(serving);
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    tls
}

/// Common name of the API servers' client certificate for node agents.
pub const AGENT_CLIENT_NAME: &str = "kube-apiserver-kubelet-client";

/// Common name of their certificate from a front-proxy CA. It is the one that kubeadm allows.
pub const FRONT_PROXY_CLIENT_NAME: &str = "front-proxy-client";

/// The DNS name in a node agent's certificate. It has a separate domain, because the cluster CA
/// also signs API servers: an agent chooses its node name, and must not obtain a certificate for an
/// API server's name.
pub fn agent_server_name(node_name: &str) -> String {
    format!("{node_name}{NODE_DOMAIN}")
}

/// The inverse of [`agent_server_name`].
pub fn node_of_server_name(name: &str) -> Option<&str> {
    name.strip_suffix(NODE_DOMAIN)
}

fn issue_server(
    ca: &CertificateAuthority,
    hostnames: &[String],
    addresses: &[IpAddr],
) -> Result<Identity, PkiError> {
    let own = [
        "localhost",
        "kubernetes",
        "kubernetes.default",
        API_SERVER_NAME,
    ];
    let mut dns_names: Vec<String> = own.iter().map(|name| (*name).to_owned()).collect();
    dns_names.push("kubernetes.default.svc.cluster.local".to_owned());
    dns_names.extend(hostnames.iter().cloned());

    let own = [
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
        SERVICE_ADDRESS,
    ];
    let addresses: Vec<IpAddr> = own.iter().chain(addresses).copied().collect();

    let usages = &[ExtendedKeyUsagePurpose::ServerAuth];
    let subject = Subject {
        name: "kube-apiserver",
        dns_names: &dns_names,
        addresses: &addresses,
        usages,
        groups: &[],
    };
    ca.issue(&subject)
}

fn issue_agent_client(ca: &CertificateAuthority) -> Result<Identity, PkiError> {
    let usages = &[ExtendedKeyUsagePurpose::ClientAuth];
    ca.issue(&Subject {
        name: AGENT_CLIENT_NAME,
        groups: &[MASTERS],
        usages,
        ..Subject::default()
    })
}

fn as_agent<T>(
    node_name: &str,
    addresses: &[IpAddr],
    sign: impl FnOnce(&Subject<'_>) -> Result<T, PkiError>,
) -> Result<T, PkiError> {
    // The name becomes part of a DNS name, in which `*` or capitals would match other nodes.
    if names::dns1123_subdomain(node_name).is_some() {
        return Err(PkiError::NodeName(node_name.to_owned()));
    }

    let usages = &[
        ExtendedKeyUsagePurpose::ClientAuth,
        ExtendedKeyUsagePurpose::ServerAuth,
    ];
    let name = user::of_node(node_name);
    let dns_names = [agent_server_name(node_name)];
    sign(&Subject {
        name: &name,
        groups: &[NODES],
        dns_names: &dns_names,
        addresses,
        usages,
    })
}

pub mod encryption;
pub mod signer;
#[cfg(test)]
mod tests;
