//! The fake of the node that admission asks.

use k8s_openapi::api::core::v1::Node;

use super::*;
use crate::pod::driver::pods::OwnNode;

#[async_trait]
impl OwnNode for Fakes {
    fn refusal(&self, _: &Pod) -> Option<(&'static str, String)> {
        None
    }

    async fn has_manifest(&self, pod: &Pod) -> bool {
        pod.metadata.name.as_deref() == Some("static")
    }

    fn matches(&self, _: &Pod) -> bool {
        true
    }

    fn is_shutting_down(&self) -> bool {
        *self.is_shutting_down.lock()
    }

    async fn await_working_disk(self: Arc<Self>) {}

    async fn read(self: Arc<Self>) -> Option<Node> {
        None
    }
}
