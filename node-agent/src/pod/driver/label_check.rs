//! Holds back new pods that do not match this node's labels or taints until those have been read
//! again: the scheduler may have seen a change before the agent.
//!
//! Any tenant can create such pods. So they share one request, which runs in the background.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use tokio_util::task::AbortOnDropHandle;

#[derive(Default)]
pub(crate) struct LabelCheck {
    /// The pods, by uid.
    pub waiting: HashMap<String, Arc<Pod>>,
    read: Option<NodeRead>,
}

struct NodeRead {
    /// The pods that were waiting when the read began. For later pods, its answer may be too old.
    uids: Vec<String>,
    task: AbortOnDropHandle<Option<Node>>,
}

impl LabelCheck {
    /// The next pods, with a Node that was read after their arrival. Cancel-safe.
    pub(crate) async fn next<F>(
        &mut self,
        read_node: impl FnOnce() -> F,
    ) -> (Vec<(String, Arc<Pod>)>, Option<Node>)
    where
        F: Future<Output = Option<Node>> + Send + 'static,
    {
        if self.waiting.is_empty() {
            self.read = None;
            return std::future::pending().await;
        }

        // Pods that arrive during this read wait for the next one.
        let NodeRead { uids, task } = self.read.get_or_insert_with(|| NodeRead {
            uids: self.waiting.keys().cloned().collect(),
            task: AbortOnDropHandle::new(tokio::spawn(read_node())),
        });

        let node = task
            .await
            .expect("invariant: reading the Node does not panic");
        let pods = uids
            .iter()
            .filter_map(|uid| self.waiting.remove_entry(uid))
            .collect();
        self.read = None;
        (pods, node)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn pods_share_a_read_that_began_after_their_arrival() {
        let mut check = LabelCheck::default();
        check
            .waiting
            .extend(["a", "b", "deleted"].map(|uid| (uid.to_owned(), Arc::default())));
        let (respond, response) = oneshot::channel();
        assert!(
            check
                .next(|| async { response.await.ok() })
                .now_or_never()
                .is_none()
        );

        check.waiting.remove("deleted");
        check.waiting.insert("late".to_owned(), Arc::default());
        respond.send(Node::default()).unwrap();
        let (pods, node) = check.next(|| async { None }).await;
        assert_eq!((pods.len(), node.is_some()), (2, true));

        let (pods, node) = check.next(|| async { None }).await;
        assert_eq!(
            (pods, node),
            (vec![("late".to_owned(), Arc::default())], None)
        );
        assert!(check.next(|| async { None }).now_or_never().is_none());
    }
}
