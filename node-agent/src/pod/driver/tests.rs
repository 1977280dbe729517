//! Runs pod workers against a fake runtime, image store and API, and checks the order of their
//! actions.

mod admission;
mod claims;
mod hooks;
mod node;
mod volumes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};

use super::context::{Containers, Context};
use super::pod_table::PodTable;
use super::worker::{Message, Worker};
use crate::client::pod_api::{ApiFailure, PodApi};
use crate::client::recorder::Note;
use crate::image::{Access, Credential, Image, ImageConfig, Images, Origin, PullError};
use crate::io::files::Files;
use crate::network::pod_rules::{OwnPod, PodRules};
use crate::pod::machine::Machine;
use crate::runtime::plan::{
    CgroupLimits, ContainerKey, ContainerPlan, Exit, MountSource, Sandbox, SandboxPlan, Started,
};
use crate::runtime::{CommandResult, RuntimeError, StartError, User};
use crate::spec::name_resolution::NodeNames;
use crate::spec::resources::Allocatable;

/// Fake runtime, image store and API with a log of all calls.
#[derive(Default)]
struct Fakes {
    log: Mutex<Vec<String>>,
    /// Why the rules for the next pod are not in force.
    rules_refusal: Mutex<Option<String>>,
    changed: Notify,
    plans: Mutex<Vec<ContainerPlan>>,
    statuses: Mutex<Vec<Value>>,
    is_api_down: Mutex<bool>,
    /// Whether status updates find no pod.
    is_pod_gone: Mutex<bool>,
    /// Sandboxes are not removed while a test holds this.
    removal: tokio::sync::Mutex<()>,
    is_shutting_down: Mutex<bool>,
    config_maps: Mutex<BTreeMap<String, ConfigMap>>,
    secrets: Mutex<BTreeMap<String, Secret>>,
    claims: Mutex<BTreeMap<String, PersistentVolumeClaim>>,
    volumes: Mutex<BTreeMap<String, PersistentVolume>>,
    is_imported: bool,
}

impl Fakes {
    fn push_log(&self, line: impl Into<String>) {
        self.log.lock().push(line.into());
        self.changed.notify_waiters();
    }

    fn log(&self) -> String {
        self.log.lock().join("\n")
    }

    /// Waits for a log line that contains `text`.
    async fn wait_for(&self, text: &str) {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                if self.log.lock().iter().any(|line| line.contains(text)) {
                    return;
                }
                changed.await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(30), wait).await;
        assert!(waited.is_ok(), "{text:?} did not happen:\n{}", self.log());
    }

    #[track_caller]
    fn assert_never(&self, text: &str) {
        assert!(!self.log().contains(text), "{}", self.log());
    }

    fn index_of(&self, text: &str) -> usize {
        self.log
            .lock()
            .iter()
            .position(|line| line.contains(text))
            .unwrap_or_else(|| panic!("{text:?} is not in:\n{}", self.log()))
    }
}

#[async_trait]
impl PodApi for Fakes {
    async fn is_wanted(&self, _: &Pod) -> Result<bool, ApiFailure> {
        Ok(true)
    }

    async fn config_map(&self, _: &str, name: &str) -> Result<Option<ConfigMap>, ApiFailure> {
        Ok(self.config_maps.lock().get(name).cloned())
    }

    async fn secret(&self, _: &str, name: &str) -> Result<Option<Secret>, ApiFailure> {
        Ok(self.secrets.lock().get(name).cloned())
    }

    async fn claim(
        &self,
        _: &str,
        name: &str,
    ) -> Result<Option<PersistentVolumeClaim>, ApiFailure> {
        Ok(self.claims.lock().get(name).cloned())
    }

    async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiFailure> {
        Ok(self.volumes.lock().get(name).cloned())
    }

    async fn resource_claim(
        &self,
        _: &str,
        name: &str,
    ) -> Result<Option<ResourceClaim>, ApiFailure> {
        Ok(Some(claims::allocated(name)))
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
        if *self.is_api_down.lock() {
            self.push_log("status failed");
            return Err(ApiFailure::Unavailable("down".to_owned()));
        }
        if *self.is_pod_gone.lock() {
            return Err(ApiFailure::Gone("not found".to_owned()));
        }
        self.statuses.lock().push(status.clone());
        let state = &status["containerStatuses"][0]["state"];
        let state = state
            .as_object()
            .and_then(|state| state.keys().next().cloned())
            .unwrap_or_default();
        self.push_log(format!(
            "status {} {state}",
            status["phase"].as_str().unwrap_or_default()
        ));
        Ok(())
    }

    async fn delete(&self, _: &str, _: &str, uid: &str) -> Result<(), ApiFailure> {
        self.push_log(format!("delete {uid}"));
        Ok(())
    }

    async fn services(&self) -> Vec<Arc<Service>> {
        let service = json!({"metadata": {"name": "kubernetes", "namespace": "default"}, "spec": {"clusterIP": "10.96.0.1", "ports": [{"port": 443}]}});
        vec![Arc::new(serde_json::from_value(service).unwrap())]
    }

    fn record(&self, _: &Pod, note: Note) {
        self.push_log(format!("event {}: {}", note.reason, note.message));
    }
}

#[async_trait]
impl Images for Fakes {
    fn check(&self, reference: &str) -> Result<(), PullError> {
        if reference.contains(' ') {
            return Err(PullError::InvalidName {
                reference: reference.to_owned(),
                what: "invalid reference format".to_owned(),
            });
        }
        Ok(())
    }

    async fn resolve(&self, reference: &str) -> Option<Image> {
        let origin = if self.is_imported {
            Origin::Imported
        } else {
            Origin::Pulled
        };
        let config = ImageConfig {
            entrypoint: vec!["/entry".to_owned()],
            cmd: vec!["cmd".to_owned()],
            volumes: vec!["/../../../../var/lib".to_owned()],
            ..ImageConfig::default()
        };
        let holder = Credential {
            registry: "r.example".to_owned(),
            username: "user".to_owned(),
            password: "pass".to_owned(),
        };
        (!reference.starts_with("missing")).then(|| Image {
            id: "sha256:1".to_owned(),
            access: Access::of(reference.starts_with("private").then_some(&holder)),
            config,
            origin,
            ..Image::default()
        })
    }

    async fn pull(&self, reference: &str, _: &[Credential]) -> Result<Image, PullError> {
        self.push_log(format!("pull {reference}"));
        Err(PullError::Unreachable("no such host".to_owned()))
    }

    fn progress(&self, _: &str, _: &[Credential]) -> Option<crate::image::Progress> {
        None
    }

    async fn list(&self) -> Vec<Image> {
        Vec::new()
    }

    async fn remove(&self, _: Vec<String>) {}
}

#[async_trait]
impl Containers for Fakes {
    fn lease_period(&self) -> u64 {
        0
    }

    async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError> {
        self.push_log(format!("sandbox {}", plan.hostname));
        Ok(Sandbox {
            pod_uid: plan.pod_uid,
            ip: Some([10, 1, 0, 2].into()),
            second_ip: None,
            shim_pid: 1,
            created_at: SystemTime::now(),
        })
    }

    async fn start(&self, _: &str, plan: ContainerPlan) -> Result<Started, StartError> {
        self.plans.lock().push(plan.clone());
        self.push_log(format!(
            "start {} {} {}",
            plan.name,
            plan.attempt,
            plan.argv.join(" ")
        ));
        Ok(Started {
            pid: 2,
            started_at: SystemTime::now(),
        })
    }

    async fn stop(&self, _: &str, container: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.push_log(format!("stop {container} {}", grace.as_secs()));
        Ok(())
    }

    async fn resize(
        &self,
        _: &str,
        pod: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError> {
        let quotas: Vec<_> = containers
            .iter()
            .map(|(_, limits)| limits.cpu_quota_us)
            .collect();
        assert_ne!(pod.cpu_quota_us, Some(1_300_000), "a bug");
        self.push_log(format!("resize {:?} {quotas:?}", pod.cpu_quota_us));
        Ok(())
    }

    async fn run(
        &self,
        _: &str,
        container: &str,
        argv: Vec<String>,
    ) -> Result<CommandResult, RuntimeError> {
        self.push_log(format!("run {container} {}", argv.join(" ")));
        if argv == ["forever"] {
            std::future::pending::<()>().await;
        }
        let code = i32::from(argv == ["false"]);
        Ok(CommandResult {
            code,
            output: b"output".to_vec(),
        })
    }

    async fn remove_container(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        self.push_log(format!("remove {}", container.name));
        Ok(())
    }

    async fn remove_sandbox(&self, _: &str) -> Result<(), RuntimeError> {
        drop(self.removal.lock().await);
        self.push_log("remove sandbox");
        Ok(())
    }

    async fn ack(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        self.push_log(format!("ack {} {}", container.name, container.attempt));
        Ok(())
    }

    fn user(&self, _: &[PathBuf], _: &str) -> Result<User, String> {
        Ok(User {
            home: Some("/root".to_owned()),
            ..User::default()
        })
    }
}

struct Fixture {
    context: Arc<Context>,
    fakes: Arc<Fakes>,
    inbox: mpsc::Sender<Message>,
    files: Files,
    pod: Arc<Pod>,
    _dir: tempfile::TempDir,
}

fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "ns", "uid": "u1"});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
}

fn client_without_server() -> kube::Client {
    let no_server = tower::service_fn(async |_| {
        Err::<http::Response<kube::client::Body>, _>("no CSI volumes here")
    });
    kube::Client::new(no_server, "ns")
}

fn context(fakes: &Arc<Fakes>, dir: &Path) -> Arc<Context> {
    let files = Files::new(dir.join("data"), dir.join("run"));
    let (pod_rules, mut own_pods, _) = PodRules::new();
    let log = fakes.clone();
    tokio::spawn(async move {
        while let Some(change) = own_pods.recv().await {
            if let OwnPod::Connected {
                secured: Some(secured),
                ..
            } = change
            {
                let refusal = log.rules_refusal.lock().take();
                log.push_log("rules");
                secured.send(refusal.map_or(Ok(()), Err)).unwrap();
            }
        }
    });
    Arc::new(Context {
        csi: crate::volume::csi::Csi::open(client_without_server(), fakes.clone(), "node", &files)
            .unwrap(),
        devices: crate::device::Devices::open(&files).unwrap(),
        api: fakes.clone(),
        images: fakes.clone(),
        containers: fakes.clone(),
        files,
        names: NodeNames {
            hostname: "node".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            ..NodeNames::default()
        },
        host_ips: vec!["192.0.2.1".to_owned()],
        allocatable: Allocatable {
            pods: 2,
            ..Allocatable::default()
        },
        pod_limits: crate::config::PodLimits::default(),
        pod_table: Arc::new(PodTable::default()),
        pod_rules,
    })
}

fn fixture_with(fakes: Fakes, spec: Value) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let fakes = Arc::new(fakes);
    let context = context(&fakes, dir.path());
    let files = context.files.clone();

    let (inbox, messages) = mpsc::channel(8);
    let pod = Arc::new(pod(spec));
    let now = Timestamp::now();
    let worker = Worker::new(
        context.clone(),
        Machine::new(pod.clone(), now),
        messages,
        now,
    );
    let log = fakes.clone();
    tokio::spawn(async move {
        worker.run().await;
        log.push_log("worker ended");
    });
    Fixture {
        context,
        fakes,
        inbox,
        files,
        pod,
        _dir: dir,
    }
}

fn fixture(spec: Value) -> Fixture {
    fixture_with(Fakes::default(), spec)
}

impl Fixture {
    /// Reports the exit of the latest container that was started.
    async fn exit(&self, code: i32) {
        let plan = self.fakes.plans.lock().last().cloned().unwrap();
        let container = ContainerKey {
            pod_uid: "u1".to_owned(),
            name: plan.name,
            attempt: plan.attempt,
            id: plan.id,
        };
        let exit = Exit {
            code,
            signal: None,
            oom: false,
            started_at: SystemTime::now(),
            finished_at: SystemTime::now(),
        };
        self.inbox
            .send(Message::Exited { container, exit })
            .await
            .unwrap();
    }

    async fn delete(&self) {
        let mut pod = (*self.pod).clone();
        pod.metadata.deletion_timestamp =
            Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
                Timestamp::now() + Duration::from_secs(30),
            ));
        pod.metadata.deletion_grace_period_seconds = Some(30);
        self.inbox.send(Message::Pod(Arc::new(pod))).await.unwrap();
    }
}

fn debian(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "debian:12", "command": ["printenv"], "args": ["HOSTNAME", "$(KUBERNETES_PORT)"]}]})
}

#[tokio::test]
async fn an_exit_is_reported_to_the_api_before_it_is_acknowledged() {
    let fixture = fixture(debian("OnFailure"));
    fixture.fakes.wait_for("status Running running").await;
    {
        let plans = fixture.fakes.plans.lock();
        assert_eq!(
            plans[0].argv,
            ["printenv", "HOSTNAME", "tcp://10.96.0.1:443"]
        );
        assert!(
            plans[0].env.contains(&"HOSTNAME=p".to_owned())
                && plans[0].env.contains(&"HOME=/root".to_owned()),
            "{:?}",
            plans[0].env
        );
        // An image's `VOLUME` must not cause any copy or mount (CVE-2022-23648).
        let targets: Vec<_> = plans[0]
            .mounts
            .iter()
            .map(|mount| mount.destination.to_str().unwrap())
            .collect();
        assert_eq!(targets, ["/etc/hosts", "/etc/resolv.conf", "/etc/hostname"]);
    }
    let hosts = std::fs::read_to_string(fixture.files.hosts("u1")).unwrap();
    assert!(hosts.contains("10.1.0.2\tp\n"), "{hosts}");

    fixture.exit(0).await;
    fixture.fakes.wait_for("remove sandbox").await;
    let (reported, acked, removed) = (
        fixture.fakes.index_of("status Succeeded terminated"),
        fixture.fakes.index_of("ack c 0"),
        fixture.fakes.index_of("remove sandbox"),
    );
    assert!(
        reported < acked && reported < removed,
        "{}",
        fixture.fakes.log()
    );

    fixture.delete().await;
    fixture.fakes.wait_for("worker ended").await;
    assert!(fixture.fakes.index_of("delete u1") > removed);
    assert!(!fixture.files.pod_dir("u1").exists());
}

#[tokio::test]
async fn containers_start_when_the_rules_for_their_pod_are_in_force() {
    let fakes = Fakes::default();
    *fakes.rules_refusal.lock() = Some("cannot enforce".to_owned());
    let fixture = fixture_with(fakes, debian("Never"));
    fixture.fakes.wait_for("start c 0").await;
    let order = ["sandbox", "rules", "remove sandbox", "start c 0"]
        .map(|line| fixture.fakes.index_of(line));
    assert!(order.is_sorted(), "{}", fixture.fakes.log());
    assert!(
        fixture.fakes.log().contains("cannot enforce"),
        "in an event"
    );
}

#[tokio::test]
async fn containers_restart_while_the_api_is_down_but_exits_are_not_acknowledged() {
    let fixture = fixture(debian("OnFailure"));
    fixture.fakes.wait_for("status Running running").await;
    *fixture.fakes.is_api_down.lock() = true;
    fixture.exit(1).await;
    fixture.fakes.wait_for("start c 1").await;
    fixture.fakes.wait_for("status failed").await;
    fixture.fakes.assert_never("ack");
    *fixture.fakes.is_api_down.lock() = false;
    fixture.fakes.wait_for("ack c 0").await;
    let last = fixture.fakes.statuses.lock().last().cloned().unwrap();

    assert_eq!(last["containerStatuses"][0]["restartCount"], 1);
    assert_eq!(
        last["containerStatuses"][0]["lastState"]["terminated"]["exitCode"],
        1
    );
}

#[tokio::test]
async fn a_failed_status_update_is_retried() {
    let fixture = fixture(debian("Never"));
    fixture.fakes.wait_for("status Running running").await;
    *fixture.fakes.is_api_down.lock() = true;
    fixture.exit(7).await;
    fixture.fakes.wait_for("status failed").await;
    *fixture.fakes.is_api_down.lock() = false;
    fixture.fakes.wait_for("status Failed terminated").await;
    fixture.fakes.wait_for("remove sandbox").await;
}

/// A restarted agent gets the exit again and must find the message again.
#[tokio::test]
async fn a_termination_message_is_kept_until_the_api_has_the_exit() {
    let fixture = fixture(debian("Never"));
    fixture.fakes.wait_for("status Running running").await;
    let file = fixture.fakes.plans.lock()[0]
        .termination_log
        .clone()
        .unwrap()
        .host_path;
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "bye").unwrap();
    *fixture.fakes.is_api_down.lock() = true;
    fixture.exit(7).await;
    fixture.fakes.wait_for("status failed").await;
    assert_eq!(std::fs::read_to_string(&file).unwrap_or_default(), "bye");

    *fixture.fakes.is_api_down.lock() = false;
    fixture.fakes.wait_for("remove c").await;
    let last = fixture.fakes.statuses.lock().last().cloned().unwrap();
    assert_eq!(
        last["containerStatuses"][0]["state"]["terminated"]["message"],
        "bye"
    );
    assert!(!file.exists());
}

#[tokio::test]
async fn deletion_stops_the_container_and_then_removes_the_pod() {
    let fixture = fixture(debian("Always"));
    fixture.fakes.wait_for("status Running running").await;
    fixture.delete().await;
    fixture.fakes.wait_for("stop c").await;
    fixture.exit(143).await;
    fixture.fakes.wait_for("worker ended").await;
    let order = [
        "event Killing: Stopping container c",
        "stop c",
        "ack c 0",
        "delete u1",
        "worker ended",
    ];
    let indexes = order.map(|text| fixture.fakes.index_of(text));

    assert!(indexes.is_sorted(), "{}", fixture.fakes.log());
    assert!(
        fixture.fakes.index_of("remove sandbox") < fixture.fakes.index_of("delete u1"),
        "{}",
        fixture.fakes.log()
    );
}

#[tokio::test]
async fn a_pod_that_no_longer_exists_is_stopped_without_deleting_it() {
    let fixture = fixture(debian("Always"));
    fixture.fakes.wait_for("status Running running").await;
    fixture.inbox.send(Message::Gone).await.unwrap();
    fixture.fakes.wait_for("stop c 1").await;
    fixture.exit(137).await;
    fixture.fakes.wait_for("worker ended").await;
    fixture.fakes.assert_never("delete u1");
}

#[tokio::test]
async fn the_next_agent_finds_a_preemption_before_a_container_is_stopped() {
    let fixture = fixture(debian("Always"));
    let found = async || {
        let traces = super::leftovers::traces(&fixture.context, &fixture.pod, false);
        traces.await.expulsion
    };
    fixture.fakes.wait_for("status Running running").await;
    assert_eq!(found().await, None);

    fixture.inbox.send(Message::Preempted).await.unwrap();
    fixture.fakes.wait_for("stop c").await;
    assert!(found().await.is_some());

    fixture.exit(143).await;
    fixture.delete().await;
    fixture.fakes.wait_for("worker ended").await;
    assert_eq!(found().await, None);
}

#[tokio::test]
async fn an_imported_image_satisfies_always_while_the_registry_is_unreachable() {
    let spec = json!({"containers": [{"name": "c", "image": "debian"}]});
    let imported = fixture_with(
        Fakes {
            is_imported: true,
            ..Fakes::default()
        },
        spec.clone(),
    );
    imported.fakes.wait_for("start c 0 /entry cmd").await;
    assert!(imported.fakes.log().contains("pull debian"));

    let pulled = fixture(spec);
    pulled
        .fakes
        .wait_for("event Failed: Failed to pull image \"debian\": no such host")
        .await;
    pulled
        .fakes
        .wait_for("event Failed: Error: ErrImagePull")
        .await;
    pulled.fakes.assert_never("start");
}

#[tokio::test]
async fn invalid_and_missing_images_are_reported() {
    let invalid = fixture(json!({"containers": [{"name": "c", "image": "not a name"}]}));
    invalid
        .fakes
        .wait_for("event Failed: Error: InvalidImageName")
        .await;
    let never = fixture(
        json!({"containers": [{"name": "c", "image": "missing", "imagePullPolicy": "Never"}]}),
    );
    never
        .fakes
        .wait_for("event ErrImageNeverPull: Container image \"missing\" is not present with pull policy of Never")
        .await;
}

#[tokio::test]
async fn a_private_image_is_not_available_to_pods_without_its_credentials() {
    let spec = |policy: &str| {
        json!({"imagePullSecrets": [{"name": "key"}],
               "containers": [{"name": "c", "image": "private:1", "imagePullPolicy": policy}]})
    };
    let without_secret = fixture(spec("IfNotPresent"));
    without_secret.fakes.wait_for("pull private:1").await;
    without_secret
        .fakes
        .wait_for("event Failed: Error: ErrImagePull")
        .await;
    fixture(spec("Never"))
        .fakes
        .wait_for("event Failed: Error: ErrImageNeverPull")
        .await;
    let config =
        json!({"auths": {"r.example": {"username": "user", "password": "pass"}}}).to_string();
    let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, config);
    let key = json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": key}});
    let secrets = BTreeMap::from([("key".to_owned(), serde_json::from_value(key).unwrap())]);
    let with_secret = fixture_with(
        Fakes {
            secrets: Mutex::new(secrets),
            ..Fakes::default()
        },
        spec("IfNotPresent"),
    );
    with_secret.fakes.wait_for("start c 0").await;
    with_secret.fakes.assert_never("pull");
}

#[tokio::test]
async fn after_a_panic_a_pod_runs_until_it_ends_and_can_be_deleted() {
    let with_cpu = |cpu: &str| {
        let mut spec = debian("Always");
        spec["containers"][0]["resources"] =
            json!({"limits": {"cpu": cpu}, "requests": {"cpu": cpu}});
        spec
    };
    let fixture = fixture(with_cpu("1"));
    fixture.fakes.wait_for("status Running running").await;

    // The fake runtime panics over this size.
    fixture
        .inbox
        .send(Message::Pod(Arc::new(pod(with_cpu("13")))))
        .await
        .unwrap();
    fixture.fakes.wait_for("the node agent has hit a bug").await;
    fixture.fakes.assert_never("remove sandbox");
    fixture.exit(1).await;
    fixture.fakes.wait_for("status Failed").await;
    assert!(fixture.fakes.index_of("remove sandbox") < fixture.fakes.index_of("status Failed"));

    fixture.delete().await;
    fixture.fakes.wait_for("worker ended").await;
    assert!(fixture.fakes.log().contains("delete u1") && !fixture.files.pod_dir("u1").exists());
}
