//! Removes the keys of the loads from a server that the benchmark did not start.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;

use crate::connection::{Connection, persist};
use crate::load::Loads;
use crate::servers::Server;

/// Keys per deletion: a million at once would stall the server's other clients.
const BATCH_KEYS: i64 = 10_000;

/// Other keys below `bench/` may be the user's.
pub(crate) async fn after(loads: &Loads, server: &Server) -> Result<()> {
    let directories: BTreeSet<&str> = loads
        .iter()
        .flat_map(|load| load.kind.directories())
        .copied()
        .collect();

    let connection = server.connect(1).await?.remove(0);
    for directory in directories {
        remove(&connection, &format!("bench/{directory}")).await?;
    }
    Ok(())
}

/// Deletes all keys below `directory/`.
pub(crate) async fn remove(connection: &Connection, directory: &str) -> Result<()> {
    let kv = || KvClient::new(connection.clone());
    // `0` is the character after `/`.
    let [key, range_end]: [Bytes; 2] = ['/', '0'].map(|last| format!("{directory}{last}").into());
    let list = pb::RangeRequest {
        key: key.clone(),
        range_end,
        limit: BATCH_KEYS,
        keys_only: true,
        ..Default::default()
    };

    let remove_batch = || async {
        let found = kv().range(list.clone()).await?.into_inner();
        let Some(last) = found.kvs.last() else {
            return Ok(false);
        };

        let range_end = [&last.key[..], &[0]].concat().into();
        kv().delete_range(pb::DeleteRangeRequest {
            key: key.clone(),
            range_end,
            prev_kv: false,
        })
        .await
        .map(|_| true)
    };

    let stays =
        || format!("keys stay on the server; remove them with `etcdctl del --prefix {directory}/`");
    while persist(remove_batch).await.with_context(stays)? {}
    Ok(())
}
