//! The contents of a large store. Keys arrive in no order, so neighbours are far apart on disk.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_api::etcdserverpb as pb;
use pb::kv_client::KvClient;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::access::Connection;
use crate::connection::persist;

const KINDS: u32 = 10;
const KEYS_PER_NAMESPACE: u32 = 5000;
/// The kind that is overwritten and watched.
pub(super) const BUSY_PREFIX: &str = "/size/kind-0/";
/// Fibonacci hashing. It is odd, so no two numbers share their low bits.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;
/// Values are slices of one text, which is far longer than a compressor's window.
const TEXT_BYTES: usize = 8 << 20;
/// Even with the largest values, such a transaction is not too large.
const PUTS_PER_TXN: u32 = 20;
const TXNS_IN_FLIGHT: usize = 32;

pub(super) struct Data {
    text: Bytes,
    value_bytes: usize,
    namespaces: u64,
    /// The keys with lower numbers have been put.
    keys: u32,
}

impl Data {
    pub(super) fn new(keys_max: u32, value_bytes: usize) -> Self {
        let mut random = StdRng::seed_from_u64(0);
        let mut text = String::new();
        while text.len() < TEXT_BYTES + value_bytes {
            text += &object(&mut random);
        }
        Self {
            text: text.into(),
            value_bytes,
            namespaces: keys_max.div_ceil(KEYS_PER_NAMESPACE).into(),
            keys: 0,
        }
    }

    /// Puts keys until there are `keys` of them.
    pub(super) async fn fill(&mut self, connection: &Connection, keys: u32) -> Result<()> {
        let put = |number| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(self.put(number))),
        };
        let send = async |first: u32| {
            let numbers = first..keys.min(first.saturating_add(PUTS_PER_TXN));
            let txn = pb::TxnRequest {
                success: numbers.map(put).collect(),
                ..Default::default()
            };
            persist(async || KvClient::new(connection.clone()).txn(txn.clone()).await)
                .await
                .map(drop)
        };

        let firsts = (self.keys..keys).step_by(PUTS_PER_TXN as usize);
        let sent = futures::stream::iter(firsts)
            .map(Ok)
            .try_for_each_concurrent(TXNS_IN_FLIGHT, send);
        sent.await.context("cannot fill the store")?;

        self.keys = keys;
        Ok(())
    }

    /// Overwrites a random key below [`BUSY_PREFIX`].
    pub(super) fn update(&self) -> pb::PutRequest {
        self.put(rand::random_range(0..self.keys / KINDS) * KINDS)
    }

    /// Reads a random key.
    pub(super) fn get(&self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key(rand::random_range(0..self.keys)),
            ..Default::default()
        }
    }

    /// Deletes half of the kinds, a namespace at a time. Returns the last revision.
    pub(super) async fn delete_half(&self, connection: Connection) -> Result<i64> {
        let mut client = KvClient::new(connection);
        let mut header = None;
        for kind in KINDS / 2..KINDS {
            for namespace in 0..self.namespaces {
                let (key, range_end) = below(&prefix(kind, namespace));
                let request = pb::DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                };
                header = client.delete_range(request).await?.into_inner().header;
            }
        }
        Ok(header.context("the response has no header")?.revision)
    }

    fn key(&self, number: u32) -> Bytes {
        let hash = u64::from(number).wrapping_mul(SCATTER);
        let prefix = prefix(number % KINDS, (hash >> 32) % self.namespaces);
        format!("{prefix}name-{:08x}", hash as u32).into()
    }

    fn put(&self, number: u32) -> pb::PutRequest {
        let start = rand::random_range(0..TEXT_BYTES);
        pb::PutRequest {
            key: self.key(number),
            value: self.text.slice(start..start + self.value_bytes),
            ..Default::default()
        }
    }
}

pub(super) async fn count(connection: Connection) -> Result<i64> {
    let (key, range_end) = below("/size/");
    let request = pb::RangeRequest {
        key,
        range_end,
        count_only: true,
        ..Default::default()
    };
    Ok(KvClient::new(connection)
        .range(request)
        .await?
        .into_inner()
        .count)
}

/// The range of the keys with a prefix.
pub(super) fn below(prefix: &str) -> (Bytes, Bytes) {
    (prefix.to_owned().into(), format!("{prefix}~").into())
}

fn prefix(kind: u32, namespace: u64) -> String {
    format!("/size/kind-{kind}/namespace-{namespace:03}/")
}

fn object(random: &mut StdRng) -> String {
    let [name, owner, port] = random.random::<[u16; 3]>();
    let [uid, digest] = random.random::<[u128; 2]>();
    let object = serde_json::json!({
        "metadata": {
            "name": format!("web-{owner:x}-{name:x}"),
            "uid": format!("{uid:x}"),
            "labels": {"app.kubernetes.io/name": "web", "pod-template-hash": owner},
        },
        "spec": {
            "image": format!("web@sha256:{digest:x}"),
            "ports": [{"containerPort": port, "protocol": "TCP"}],
            "restartPolicy": "Always",
        },
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    object.to_string()
}
