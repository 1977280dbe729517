//! Runs pods with the real worker and runtime. Only the API and the image store are fakes. Needs
//! root.
//!
//! xtask: root, needs busybox-static iproute2

#![allow(
    clippy::disallowed_methods,
    reason = "tests set up their own environment"
)]
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

#[allow(dead_code, reason = "shared with suites that use other parts")]
mod support;

#[path = "pods/apparmor.rs"]
mod apparmor;
#[path = "pods/disks.rs"]
mod disks;
#[path = "pods/files.rs"]
mod files;
#[path = "pods/huge_pages.rs"]
mod huge_pages;
#[path = "pods/nfs.rs"]
mod nfs;
#[path = "pods/quota.rs"]
mod quota;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_node_agent::device::Devices;
use kontiki_node_agent::image::{Credential, Image, ImageConfig, Images, PullError};
use kontiki_node_agent::io::files::Files;
use kontiki_node_agent::network::pod_rules::{OwnPod, PodRules};
use kontiki_node_agent::pod::driver::context::{ApiFailure, Context, PodApi};
use kontiki_node_agent::pod::driver::pod_table::PodTable;
use kontiki_node_agent::pod::driver::worker::{Message, Worker};
use kontiki_node_agent::pod::machine::{Machine, Note};
use kontiki_node_agent::runtime::RuntimeEvent;
use kontiki_node_agent::spec::name_resolution::NodeNames;
use kontiki_node_agent::spec::resources::Allocatable;
use kontiki_node_agent::volume::csi::Csi;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::support::{Node, on_a_node, wait_until};

#[derive(Default)]
struct Api {
    status: Mutex<Value>,
    notes: Mutex<Vec<String>>,
    is_deleted: Mutex<bool>,
    /// Replaces the NFS share behind the claim.
    volume: Option<PersistentVolume>,
    /// Replaces the color in the ConfigMap.
    color: Mutex<Option<&'static str>>,
}

#[async_trait]
impl PodApi for Api {
    async fn is_wanted(&self, _: &Pod) -> Result<bool, ApiFailure> {
        Ok(!*self.is_deleted.lock())
    }

    async fn config_map(&self, _: &str, name: &str) -> Result<Option<ConfigMap>, ApiFailure> {
        let map = json!({"data": {"color": self.color.lock().unwrap_or("blue"), "shape": "round"}});
        Ok((name == "settings").then(|| serde_json::from_value(map).unwrap()))
    }

    async fn secret(&self, _: &str, name: &str) -> Result<Option<Secret>, ApiFailure> {
        if let Some(password) = name.strip_prefix("chap-") {
            return Ok(Some(disks::chap_secret(password)));
        }

        // The second one is Latin-1.
        let secret = json!({"data": {"password": "c2VzYW1l", "green": "Z3L8bg=="}});
        Ok((name == "keys").then(|| serde_json::from_value(secret).unwrap()))
    }

    async fn claim(
        &self,
        _: &str,
        name: &str,
    ) -> Result<Option<PersistentVolumeClaim>, ApiFailure> {
        Ok((name == "share").then(nfs::claim))
    }

    async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiFailure> {
        Ok((name == "share").then(|| self.volume.clone().unwrap_or_else(nfs::volume)))
    }

    async fn runtime_handler(&self, class: &str) -> Result<String, ApiFailure> {
        Ok(class.to_owned())
    }

    async fn token(
        &self,
        _: &Pod,
        _: Option<&str>,
        _: i64,
    ) -> Result<(String, Option<Timestamp>), ApiFailure> {
        Ok(("token".to_owned(), None))
    }

    async fn patch_status(
        &self,
        _: &str,
        _: &str,
        _: &str,
        status: &Value,
    ) -> Result<(), ApiFailure> {
        *self.status.lock() = status.clone();
        Ok(())
    }

    async fn delete(&self, _: &str, _: &str, _: &str) -> Result<(), ApiFailure> {
        *self.is_deleted.lock() = true;
        Ok(())
    }

    async fn services(&self) -> Vec<Arc<Service>> {
        let spec = json!({"clusterIP": "10.96.0.1", "ports": [{"name": "https", "port": 443}]});
        let service =
            json!({"metadata": {"name": "kubernetes", "namespace": "default"}, "spec": spec});
        vec![Arc::new(serde_json::from_value(service).unwrap())]
    }

    fn record(&self, _: &Pod, note: Note) {
        self.notes
            .lock()
            .push(format!("{}: {}", note.reason, note.message));
    }
}

struct Busybox(PathBuf);

#[async_trait]
impl Images for Busybox {
    fn check(&self, _: &str) -> Result<(), PullError> {
        Ok(())
    }

    async fn resolve(&self, _: &str) -> Option<Image> {
        let config = ImageConfig {
            cmd: vec!["true".to_owned()],
            ..ImageConfig::default()
        };
        Some(Image {
            id: "sha256:busybox".to_owned(),
            layers: vec![self.0.clone()],
            config,
            ..Image::default()
        })
    }

    async fn pull(&self, _: &str, _: &[Credential]) -> Result<Image, PullError> {
        Err(PullError::Unreachable("no registry".to_owned()))
    }

    fn progress(&self, _: &str, _: &[Credential]) -> Option<kontiki_node_agent::image::Progress> {
        None
    }

    async fn list(&self) -> Vec<Image> {
        Vec::new()
    }

    async fn remove(&self, _: Vec<String>) {}
}

/// A pod with its running worker.
struct Run {
    api: Arc<Api>,
    inbox: mpsc::Sender<Message>,
    pod: Arc<Pod>,
    files: Files,
}

fn run(node: Node, spec: Value) -> Run {
    run_with(Api::default(), node, spec)
}

fn run_with(api: Api, mut node: Node, spec: Value) -> Run {
    let pod = json!({"metadata": {"name": "command-demo", "namespace": "default", "uid": "uid-1"}, "spec": spec});
    let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
    let files = Files::new(node.directory.join("data"), node.config.run_dir.clone());
    std::fs::create_dir_all(files.scratch_dir()).unwrap();
    let api = Arc::new(api);
    let (pod_rules, mut own_pods, _) = PodRules::new();
    // There are no policies.
    tokio::spawn(async move {
        while let Some(change) = own_pods.recv().await {
            if let OwnPod::Connected {
                secured: Some(secured),
                ..
            } = change
            {
                secured.send(Ok(())).unwrap();
            }
        }
    });
    let no_server = tower::service_fn(async |_| {
        Err::<http::Response<kube::client::Body>, _>("no CSI volumes here")
    });
    let context = Arc::new(Context {
        csi: Csi::open(
            kube::Client::new(no_server, "default"),
            api.clone(),
            "node",
            &files,
        )
        .unwrap(),
        devices: Devices::open(&files).unwrap(),
        api: api.clone(),
        images: Arc::new(Busybox(node.directory.join("rootfs"))),
        containers: Arc::new(node.runtime.clone()),
        files: files.clone(),
        names: NodeNames {
            hostname: "node".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            ..NodeNames::default()
        },
        host_ips: vec!["192.0.2.1".to_owned()],
        allocatable: Allocatable {
            memory_bytes: 1 << 30,
            ..Allocatable::default()
        },
        pod_limits: kontiki_node_agent::config::PodLimits::default(),
        pod_table: Arc::new(PodTable::default()),
        pod_rules,
    });
    let (inbox, messages) = mpsc::channel(8);
    let now = Timestamp::now();
    tokio::spawn(Worker::new(context, Machine::new(pod.clone(), now), messages, now).run());
    let route = inbox.clone();
    tokio::spawn(async move {
        while let Some(event) = node.events.recv().await {
            let message = match event {
                RuntimeEvent::Exited { container, exit } => Message::Exited { container, exit },
                RuntimeEvent::ShimLost { .. } => Message::SandboxLost,
            };
            let _ = route.send(message).await;
        }
    });
    Run {
        api,
        inbox,
        pod,
        files,
    }
}

impl Run {
    async fn until(&self, what: &str, mut check: impl FnMut(&Value) -> bool) {
        wait_until(what, || check(&self.api.status.lock())).await;
    }

    async fn until_phase(&self, phase: &str) {
        let started = std::time::Instant::now();
        while self.api.status.lock()["phase"] != phase {
            let (status, notes) = (
                self.api.status.lock().clone(),
                self.api.notes.lock().join("\n"),
            );
            assert!(
                started.elapsed().as_secs() < 60,
                "not {phase}: {status:#}\n{notes}"
            );
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    fn log(&self, container: &str) -> String {
        let log =
            std::fs::read_to_string(self.files.log(&self.pod, container, 0)).unwrap_or_default();
        log.lines()
            .map(|line| line.splitn(4, ' ').nth(3).unwrap_or_default().to_owned() + "\n")
            .collect()
    }

    async fn delete(&self, grace_s: i64) {
        let mut pod = (*self.pod).clone();
        let deadline = Timestamp::now() + SignedDuration::from_secs(grace_s);
        pod.metadata.deletion_timestamp = Some(Time(deadline));
        pod.metadata.deletion_grace_period_seconds = Some(grace_s);
        self.inbox.send(Message::Pod(Arc::new(pod))).await.unwrap();
    }
}

#[test]
fn the_example_pod_prints_its_hostname_and_the_api_address() {
    on_a_node(|node| async move {
        // Debian's busybox has no printenv.
        let container = json!({"name": "demo-container", "image": "debian", "imagePullPolicy": "IfNotPresent",
                               "command": ["sh", "-c"], "args": ["echo $HOSTNAME; echo $KUBERNETES_PORT"]});
        let run = run(
            node,
            json!({"restartPolicy": "OnFailure", "containers": [container]}),
        );
        run.until_phase("Succeeded").await;
        assert_eq!(
            run.log("demo-container"),
            "command-demo\ntcp://10.96.0.1:443\n"
        );

        let ended = run.api.status.lock()["containerStatuses"][0]["state"]["terminated"].clone();
        assert_eq!(
            (&ended["reason"], &ended["exitCode"]),
            (&json!("Completed"), &json!(0))
        );

        run.delete(30).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
        assert!(!run.files.pod_dir("uid-1").exists());
    });
}

#[test]
fn a_command_sees_volumes_variables_and_files_of_init_containers() {
    on_a_node(|node| async move {
        let script = "cat /settings/color; echo; cat /one/shape; echo; cat /keys/password; echo; cat /scratch/from-init; cat /memory/from-init; \
                      echo $NODE_IP $PASSWORD $GREETING; cat /etc/hostname; grep -c command-demo /etc/hosts; \
                      for v in settings keys info all; do touch /$v/x 2>&1 | grep -c Read-only; done; \
                      echo gone > /dev/termination-log; exit 3";
        let spec = json!({
            "restartPolicy": "Never",
            "volumes": [{"name": "settings", "configMap": {"name": "settings"}}, {"name": "keys", "secret": {"secretName": "keys"}},
                        {"name": "info", "downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
                        {"name": "all", "projected": {"sources": [{"configMap": {"name": "settings"}}]}},
                        {"name": "scratch", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}],
            "initContainers": [{"name": "init", "image": "busybox:1", "command": ["sh", "-c", "echo disk > /s/from-init; echo memory > /m/from-init"],
                                "volumeMounts": [{"name": "scratch", "mountPath": "/s"}, {"name": "memory", "mountPath": "/m"}]}],
            "containers": [{"name": "c", "image": "busybox:1", "command": ["sh", "-c", script],
                "env": [{"name": "NODE_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}},
                        {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "password"}}},
                        {"name": "GREETING", "value": "open-$(PASSWORD)"}],
                "volumeMounts": [{"name": "settings", "mountPath": "/settings"}, {"name": "keys", "mountPath": "/keys"},
                                 {"name": "info", "mountPath": "/info"}, {"name": "all", "mountPath": "/all", "readOnly": false},
                                 {"name": "settings", "mountPath": "/one/shape", "subPath": "shape"},
                                 {"name": "scratch", "mountPath": "/scratch"}, {"name": "memory", "mountPath": "/memory"}]}]
        });
        let run = run(node, spec);
        run.until_phase("Failed").await;
        assert_eq!(
            run.log("c"),
            "blue\nround\nsesame\ndisk\nmemory\n192.0.2.1 sesame open-sesame\ncommand-demo\n1\n1\n1\n1\n1\n"
        );

        let ended = run.api.status.lock()["containerStatuses"][0]["state"]["terminated"].clone();
        assert_eq!(
            (&ended["reason"], &ended["exitCode"], &ended["message"]),
            (&json!("Error"), &json!(3), &json!("gone\n"))
        );
    });
}

#[test]
fn a_missing_command_is_named_in_the_status() {
    on_a_node(|node| async move {
        let container = json!({"name": "c", "image": "busybox:1", "command": ["no-such-command"]});
        let run = run(
            node,
            json!({"restartPolicy": "Never", "containers": [container]}),
        );
        run.until_phase("Failed").await;
        let ended = run.api.status.lock()["containerStatuses"][0]["state"]["terminated"].clone();

        assert_eq!(
            (&ended["reason"], &ended["exitCode"]),
            (&json!("StartError"), &json!(128))
        );
        assert!(
            ended["message"]
                .as_str()
                .unwrap()
                .contains("exec: \"no-such-command\": executable file not found in $PATH"),
            "{ended}"
        );
    });
}

#[test]
fn a_crashed_container_is_restarted_and_stops_within_its_grace_period() {
    on_a_node(|node| async move {
        // Fails once, then runs until SIGTERM.
        let script = "if [ ! -e /v/seen ]; then touch /v/seen; exit 1; fi
                      trap 'exit 0' TERM; touch /v/trapped; while true; do sleep 0.05; done";
        let container = json!({"name": "c", "image": "busybox:1", "command": ["sh", "-c", script], "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let run = run(
            node,
            json!({"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]}),
        );
        let is_restarted = |status: &Value| {
            let container = &status["containerStatuses"][0];
            container["restartCount"] == 1 && container["state"].get("running").is_some()
        };
        run.until("the second start", is_restarted).await;
        let last = run.api.status.lock()["containerStatuses"][0]["lastState"]["terminated"].clone();
        assert_eq!(last["exitCode"], 1);

        let trapped = run
            .files
            .volume_dir("uid-1", "kubernetes.io~empty-dir", "v")
            .join("trapped");
        wait_until("the signal handler", || trapped.exists()).await;
        run.delete(30).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
        assert_eq!(
            run.api.status.lock()["containerStatuses"][0]["state"]["terminated"]["exitCode"],
            0
        );
    });
}

#[test]
fn probes_and_hooks_run_commands_in_the_container() {
    on_a_node(|node| async move {
        let exec = |script: &str| json!({"exec": {"command": ["sh", "-c", script]}});
        let probe = |script: &str| {
            let mut probe = exec(script);
            (probe["periodSeconds"], probe["failureThreshold"]) = (json!(1), json!(1));
            probe
        };
        let container = json!({
            "name": "c", "image": "busybox:1", "command": ["sh", "-c", "trap 'cat /v/* > /dev/termination-log; exit 0' TERM; while :; do sleep 0.05; done"],
            "lifecycle": {"postStart": exec("sleep 0.1; echo hook > /v/1"), "preStop": exec("echo $HOSTNAME > /v/2")},
            "startupProbe": probe("cat /v/1 && touch /v/up"), "readinessProbe": probe("echo not yet; test -e /v/go"),
            "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let run = run(
            node,
            json!({"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]}),
        );
        run.until("the startup probe", |status| {
            status["containerStatuses"][0]["started"] == true
        })
        .await;
        let unready = "Unhealthy: Readiness probe failed: not yet\n".to_owned();
        wait_until("a failed readiness probe", || {
            run.api.notes.lock().contains(&unready)
        })
        .await;
        assert_eq!(
            run.api.status.lock()["containerStatuses"][0]["ready"],
            false
        );

        std::fs::write(
            run.files
                .volume_dir("uid-1", "kubernetes.io~empty-dir", "v")
                .join("go"),
            "",
        )
        .unwrap();
        run.until("readiness", |status| {
            status["containerStatuses"][0]["ready"] == true
        })
        .await;
        run.delete(30).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;

        // The preStop hook has run before the stop signal.
        let ended = run.api.status.lock()["containerStatuses"][0]["state"]["terminated"].clone();
        assert_eq!(
            (&ended["exitCode"], &ended["message"]),
            (&json!(0), &json!("hook\ncommand-demo\n"))
        );

        let notes = run.api.notes.lock().clone();
        assert!(!notes.iter().any(|note| note.contains("Hook")), "{notes:?}");
    });
}

#[test]
fn a_probe_whose_command_does_not_exist_is_explained() {
    on_a_node(|node| async move {
        let probe =
            json!({"exec": {"command": ["nope"]}, "failureThreshold": 1, "periodSeconds": 1});
        let container = json!({"name": "c", "image": "busybox:1", "command": ["sleep", "1000"], "livenessProbe": probe});
        let run = run(
            node,
            json!({"terminationGracePeriodSeconds": 0, "containers": [container]}),
        );
        let expected = "Unhealthy: Liveness probe errored and resulted in unknown state: OCI runtime exec failed: exec failed: \
                        unable to start container process: exec: \"nope\": executable file not found in $PATH: unknown";
        wait_until("two Events", || {
            run.api
                .notes
                .lock()
                .iter()
                .filter(|note| *note == expected)
                .count()
                > 1
        })
        .await;
        assert!(
            !run.api
                .notes
                .lock()
                .iter()
                .any(|note| note.starts_with("Killing")),
            "an error is not a failure"
        );

        // Or else its worker would replace the sandbox that is removed after the test.
        run.delete(0).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
    });
}
