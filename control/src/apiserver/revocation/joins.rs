//! What the deletion of a Node does to join tokens.
//!
//! A token that is older than the deletion does not admit that name. Revisions decide which is
//! older, so no clocks are compared. The machine could choose another name, so the deletion also
//! deletes the tokens with which the node has joined. A token that never expires is spared: it is
//! made for fleets that add and delete nodes all the time.

use std::cmp::Reverse;

use bytes::Bytes;
use kontiki_auth::authentication::revoked::Target;
use serde_json::json;

use super::records::{self, JOINS};
use crate::limits::NODE_JOIN_TOKENS_MAX;
use crate::storage::{Storage, StoreFailure};

/// The record that a node has joined with a token.
pub(crate) struct Join {
    pub key: Bytes,
    pub token_id: String,
}

/// The epoch in which a token admits the node. `None` if the Node has been deleted, unless the
/// token's Secret, whose key in the store is `secret_key`, was created after that.
pub(crate) async fn admitted_epoch(
    storage: &Storage,
    node_name: &str,
    secret_key: &str,
) -> Result<Option<u64>, StoreFailure> {
    let node = Target::Node(node_name.to_owned());
    let (epoch, deleted_at) = records::epoch_and_revision(storage, &node).await?;
    if epoch == 0 {
        return Ok(Some(epoch));
    }

    let keys = storage.keys(secret_key, secret_key).await?;
    let is_newer = keys
        .iter()
        .any(|(key, created_at)| key == secret_key && *created_at > deleted_at);
    Ok(is_newer.then_some(epoch))
}

/// Remembers the token of a node, until the token expires.
pub(crate) async fn record(
    storage: &Storage,
    node_name: &str,
    token_id: &str,
    expires_s: u64,
) -> Result<(), StoreFailure> {
    let key = format!("{JOINS}{node_name}/{token_id}");
    let value = json!({"expires_s": expires_s}).to_string();
    storage.put_all(&[], vec![(key, value.into())]).await
}

/// The joins whose tokens end with this Node.
pub(crate) async fn of_node(storage: &Storage, node_name: &str) -> Result<Vec<Join>, StoreFailure> {
    let prefix = format!("{JOINS}{node_name}/");
    let (mut all, _) = records::all(storage, &prefix).await?;
    all.sort_by_cached_key(|stored| Reverse(records::expiry(&stored.value)));

    let joins = all.into_iter().map(|stored| Join {
        token_id: String::from_utf8_lossy(&stored.key[prefix.len()..]).into_owned(),
        key: stored.key,
    });
    Ok(joins.take(NODE_JOIN_TOKENS_MAX).collect())
}
