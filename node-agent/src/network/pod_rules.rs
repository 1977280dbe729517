//! Tells those who keep the kernel's rules about the pods of this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::{Resource as _, ResourceExt as _};
use tokio::sync::{mpsc, oneshot};

use super::services::ServiceName;
use super::services::host_ports::{HostPorts, PodPorts, host_ports};
use crate::limits::{POLICY_EVENTS_AT_ONCE, SERVICE_EVENTS_AT_ONCE};

pub type Secured = oneshot::Sender<Result<(), String>>;

/// What happens to a pod of this node, for [`policies`](super::policies::driver).
pub enum OwnPod {
    /// The pod has an address from now on. The answer follows when the pod's rules are in force.
    Connected {
        pod: Arc<Pod>,
        addresses: Vec<IpAddr>,
        secured: Option<Secured>,
    },
    /// The pod's labels may have changed.
    Updated(Arc<Pod>),
    /// The pod with this uid has lost its address.
    Disconnected(String),
    /// The pods of an earlier agent are all connected.
    Recovered,
}

#[derive(Debug, Clone)]
pub struct PodRules {
    policies: mpsc::Sender<OwnPod>,
    /// Ports of the node that belong to pods.
    services: mpsc::Sender<PodPorts>,
}

impl PodRules {
    pub fn new() -> (Self, mpsc::Receiver<OwnPod>, mpsc::Receiver<PodPorts>) {
        let (policies, own_pods) = mpsc::channel(POLICY_EVENTS_AT_ONCE);
        let (services, host_ports) = mpsc::channel(SERVICE_EVENTS_AT_ONCE);
        (Self { policies, services }, own_pods, host_ports)
    }

    /// Waits until the rules for a new pod are in force.
    pub async fn connect(&self, pod: Arc<Pod>, addresses: Vec<IpAddr>) -> Result<(), String> {
        let (secured, answer) = oneshot::channel();
        self.tell(OwnPod::Connected {
            pod: pod.clone(),
            addresses: addresses.clone(),
            secured: Some(secured),
        })
        .await;
        answer
            .await
            .unwrap_or_else(|_| Err("the agent is stopping".to_owned()))?;

        // Host ports open only once the policies protect the pod.
        self.open_ports(&pod, &addresses).await;
        Ok(())
    }

    /// The same for a pod that an earlier agent has started.
    pub async fn reconnect(&self, pod: Arc<Pod>, addresses: Vec<IpAddr>) {
        self.open_ports(&pod, &addresses).await;
        self.tell(OwnPod::Connected {
            pod,
            addresses,
            secured: None,
        })
        .await;
    }

    pub async fn disconnect(&self, uid: &str) {
        self.set_ports(HostPorts {
            owner: owner(uid),
            namespace: String::new(),
            pod: None,
            routes: BTreeMap::new(),
        })
        .await;
        self.tell(OwnPod::Disconnected(uid.to_owned())).await;
    }

    pub async fn tell(&self, change: OwnPod) {
        // Sending fails only if the agent is stopping.
        if matches!(change, OwnPod::Recovered) {
            let _ = self.services.send(PodPorts::Recovered).await;
        }
        let _ = self.policies.send(change).await;
    }

    async fn set_ports(&self, ports: HostPorts) {
        let _ = self.services.send(PodPorts::Changed(Box::new(ports))).await;
    }

    async fn open_ports(&self, pod: &Pod, addresses: &[IpAddr]) {
        let routes: BTreeMap<_, _> = addresses
            .iter()
            .flat_map(|address| host_ports(pod, *address))
            .collect();
        if !routes.is_empty() {
            let owner = owner(&pod.uid().unwrap_or_default());
            let namespace = pod.namespace().unwrap_or_default();
            let pod = Some(pod.object_ref(&()));
            self.set_ports(HostPorts {
                owner,
                namespace,
                pod,
                routes,
            })
            .await;
        }
    }
}

/// Stands for a pod among the Services, none of which has such a name.
fn owner(uid: &str) -> ServiceName {
    ServiceName {
        namespace: String::new(),
        name: format!("pod {uid}"),
    }
}
