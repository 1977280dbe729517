//! The keys that all servers of a cluster share. Kept in the store and cached on disk.

#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::{fs, io};

use kontiki_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{Body as HttpBody, Bytes, StdError};

use super::ca::CaKeyPair;
use super::keys::private_folder;
use super::kubeconfig::write_private;
use super::{CLUSTER_CA_NAME, CertificateAuthority, PkiError, SigningKey};
use crate::limits::CERTIFICATE_LIFETIME;

const CA_CERT: &str = "ca.crt";
const CA_CHAIN: &str = "ca-chain.crt";
const CA_KEY: &str = "ca.key";
const SERVICE_ACCOUNT_KEY: &str = "sa.key";
const FRONT_PROXY_CERT: &str = "front-proxy-ca.crt";
const FRONT_PROXY_KEY: &str = "front-proxy-ca.key";
const PREFIX: &str = "/kontiki/pki/";

/// A transport for a [`KvClient`].
pub trait StoreTransport:
    GrpcService<
        Body,
        Error: Into<StdError>,
        ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
    >
{
}

impl<T> StoreTransport for T where
    T: GrpcService<
            Body,
            Error: Into<StdError>,
            ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
        >
{
}

/// All PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKeys {
    pub(super) ca_cert: String,
    pub(super) ca_key: String,
    pub(super) service_account_key: String,
    /// For each former CA, its certificate for its successor, and its own. Empty until the first
    /// rotation.
    #[serde(default)]
    pub(super) ca_chain: String,
    /// The CA that the aggregated API servers of an imported cluster trust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) front_proxy: Option<CaKeyPair>,
}

impl ClusterKeys {
    fn named(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let Self {
            ca_cert,
            ca_key,
            service_account_key,
            ca_chain,
            front_proxy,
        } = self;
        let front_proxy = front_proxy
            .iter()
            .flat_map(|ca| [(FRONT_PROXY_CERT, &ca.cert), (FRONT_PROXY_KEY, &ca.key)]);
        let all = [
            (CA_CERT, ca_cert),
            (CA_KEY, ca_key),
            (SERVICE_ACCOUNT_KEY, service_account_key),
        ];
        all.into_iter()
            .chain((!ca_chain.is_empty()).then_some((CA_CHAIN, ca_chain)))
            .chain(front_proxy)
    }

    /// The keys and values in the store.
    pub fn entries(&self) -> Vec<(String, Bytes)> {
        self.named()
            .map(|(name, pem)| (format!("{PREFIX}{name}"), pem.clone().into()))
            .collect()
    }

    pub(super) fn authority(&self) -> CaKeyPair {
        CaKeyPair {
            cert: self.ca_cert.clone(),
            key: self.ca_key.clone(),
        }
    }

    pub(super) fn create() -> Result<Self, PkiError> {
        let CaKeyPair { cert, key } = CaKeyPair::create(CLUSTER_CA_NAME)?;
        let service_account_key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
        Ok(Self {
            ca_cert: cert,
            ca_key: key,
            service_account_key,
            ca_chain: String::new(),
            front_proxy: None,
        })
    }

    /// Reads the keys in a folder. `None` unless they are complete.
    pub(super) fn cached(folder: &Path) -> Result<Option<Self>, PkiError> {
        let read = |name| read(folder, name);
        let keys = (read(CA_CERT)?, read(CA_KEY)?, read(SERVICE_ACCOUNT_KEY)?);
        let (Some(ca_cert), Some(ca_key), Some(service_account_key)) = keys else {
            return Ok(None);
        };
        Ok(Some(Self {
            ca_cert,
            ca_key,
            service_account_key,
            ca_chain: read(CA_CHAIN)?.unwrap_or_default(),
            front_proxy: pair(read(FRONT_PROXY_CERT)?, read(FRONT_PROXY_KEY)?),
        }))
    }

    pub(super) fn cache(&self, folder: &Path) -> Result<(), PkiError> {
        private_folder(folder)?;
        for (name, pem) in self.named() {
            write_private(&folder.join(name), pem)?;
        }

        // They exist only if the folder was another cluster's.
        for name in [CA_CHAIN, FRONT_PROXY_CERT, FRONT_PROXY_KEY] {
            if self.named().all(|(own, _)| own != name) {
                let _ = fs::remove_file(folder.join(name));
            }
        }
        Ok(())
    }

    /// Reads the keys from the store.
    pub async fn fetch<T: StoreTransport>(mut store: KvClient<T>) -> Result<Self, PkiError> {
        let read = TxnRequest {
            success: reads(),
            ..TxnRequest::default()
        };
        stored_keys(store.txn(read).await?.into_inner())
    }

    /// Stores these keys unless the store already has some, and returns the stored ones. Stored
    /// keys replace the files in `folder` at each start, so unusable ones must never get there.
    pub(super) async fn store_if_absent<T: StoreTransport>(
        self,
        mut store: KvClient<T>,
        folder: &Path,
    ) -> Result<Self, PkiError> {
        // Read first: a full store refuses every transaction that may write.
        let read = TxnRequest {
            success: reads(),
            ..TxnRequest::default()
        };
        match stored_keys(store.txn(read).await?.into_inner()) {
            Err(PkiError::Incomplete(CA_CERT)) => {}
            stored => return stored,
        }

        self.check(folder)?;
        let answer = store.txn(self.create_if_absent()).await?.into_inner();
        if answer.succeeded {
            Ok(self)
        } else {
            stored_keys(answer)
        }
    }

    fn check(&self, folder: &Path) -> Result<(), PkiError> {
        let unusable = |name: &str, error: PkiError| PkiError::File {
            path: folder.join(name),
            source: io::Error::new(io::ErrorKind::InvalidData, error),
        };

        SigningKey::from_pem(&self.service_account_key)
            .map_err(|error| unusable(SERVICE_ACCOUNT_KEY, error.into()))?;
        CertificateAuthority::new(&self.authority(), &self.ca_chain, CERTIFICATE_LIFETIME)
            .map_err(|error| unusable(&format!("{CA_CERT} or {CA_KEY}"), error))?;
        if let Some(front_proxy) = &self.front_proxy {
            CertificateAuthority::new(front_proxy, "", CERTIFICATE_LIFETIME).map_err(|error| {
                unusable(&format!("{FRONT_PROXY_CERT} or {FRONT_PROXY_KEY}"), error)
            })?;
        }
        Ok(())
    }

    fn create_if_absent(&self) -> TxnRequest {
        let absent = Compare {
            key: path(CA_CERT),
            target: CompareTarget::Create.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };

        let put = |(name, pem): (&str, &String)| {
            let value = Bytes::from(pem.clone());
            request_op::Request::RequestPut(PutRequest {
                key: path(name),
                value,
                ..PutRequest::default()
            })
        };
        let op = |request| RequestOp {
            request: Some(request),
        };
        TxnRequest {
            compare: vec![absent],
            success: self.named().map(put).map(op).collect(),
            // The server that loses the race gets the winner's keys in the same transaction.
            failure: reads(),
        }
    }
}

/// Reads a file, if it exists.
pub(super) fn read(folder: &Path, name: &str) -> Result<Option<String>, PkiError> {
    match fs::read_to_string(folder.join(name)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(PkiError::File {
            path: folder.join(name),
            source,
        }),
    }
}

fn pair(cert: Option<String>, key: Option<String>) -> Option<CaKeyPair> {
    cert.zip(key).map(|(cert, key)| CaKeyPair { cert, key })
}

fn reads() -> Vec<RequestOp> {
    let range = |name: &str| {
        request_op::Request::RequestRange(RangeRequest {
            key: path(name),
            ..RangeRequest::default()
        })
    };
    [
        CA_CERT,
        CA_KEY,
        SERVICE_ACCOUNT_KEY,
        CA_CHAIN,
        FRONT_PROXY_CERT,
        FRONT_PROXY_KEY,
    ]
    .map(|name| RequestOp {
        request: Some(range(name)),
    })
    .to_vec()
}

fn path(name: &str) -> Bytes {
    Bytes::from(format!("{PREFIX}{name}"))
}

fn stored_keys(answer: TxnResponse) -> Result<ClusterKeys, PkiError> {
    let mut values = answer.responses.into_iter().map(|op| match op.response {
        Some(response_op::Response::ResponseRange(range)) => {
            let kv = range.kvs.into_iter().next()?;
            String::from_utf8(kv.value.to_vec()).ok()
        }
        _ => None,
    });

    // In the order of `reads`.
    let mut next = |name| values.next().flatten().ok_or(PkiError::Incomplete(name));
    Ok(ClusterKeys {
        ca_cert: next(CA_CERT)?,
        ca_key: next(CA_KEY)?,
        service_account_key: next(SERVICE_ACCOUNT_KEY)?,
        ca_chain: next(CA_CHAIN).unwrap_or_default(),
        front_proxy: pair(next(FRONT_PROXY_CERT).ok(), next(FRONT_PROXY_KEY).ok()),
    })
}
