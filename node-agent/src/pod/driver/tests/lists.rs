//! What the agent makes of complete lists of its pods.

use k8s_openapi::api::core::v1::Node;
use kube::runtime::watcher::Event;

use super::*;
use crate::pod::driver::pods::{OwnNode, Pods};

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

#[tokio::test]
async fn a_pod_that_is_missing_from_a_list_leaves_its_host_port_to_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let fakes = Arc::new(Fakes::default());
    let context = context(&fakes, dir.path());
    let mut pods = Pods::new(context, [].into(), mpsc::channel(1).1, fakes.clone());

    for name in ["old", "new"] {
        let ports = [json!({"containerPort": 80, "hostPort": 80})];
        let mut pod = pod(json!({"containers": [{"name": name, "image": "a:1", "ports": ports}]}));
        pod.metadata.name = Some(name.to_owned());
        pod.metadata.uid = Some(name.to_owned());

        for event in [Event::Init, Event::InitApply(pod), Event::InitDone] {
            pods.handle_watch_event(event).await;
        }
        fakes.wait_for(&format!("start {name}")).await;
    }
}
