//! Which pods get the room of a node with four cores.

use kube::runtime::watcher::Event;

use super::*;
use crate::eviction::set_static;
use crate::pod::driver::pods::Pods;
use crate::pod::machine::{Restored, RestoredContainer, RestoredState};
use crate::pod::room::{Resource, Room};
use crate::runtime::RuntimeEvent;

struct Agent {
    fakes: Arc<Fakes>,
    pods: Pods,
    table: Arc<PodTable>,
    _dir: tempfile::TempDir,
}

impl Agent {
    async fn start(listed: &[Pod]) -> Self {
        Self::adopting([].into(), listed).await
    }

    /// Starts an agent that finds each pod running.
    async fn restart(listed: &[Pod]) -> Self {
        let running = |pod: &Pod| {
            let name = pod.metadata.name.clone().unwrap();
            let container = RestoredContainer {
                name: name.clone(),
                attempt: 0,
                container_id: name.clone(),
                started_at: None,
                state: RestoredState::Running,
            };
            let restored = Restored {
                sandbox_ips: Some(Vec::new()),
                containers: vec![container],
                ..Restored::default()
            };
            (name, restored)
        };
        Self::adopting(listed.iter().map(running).collect(), listed).await
    }

    async fn adopting(
        restored: std::collections::HashMap<String, Restored>,
        listed: &[Pod],
    ) -> Self {
        let mut agent = Self::before_list(restored);
        agent.list(listed).await;
        agent
    }

    fn before_list(restored: std::collections::HashMap<String, Restored>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fakes = Arc::new(Fakes::default());
        let mut context = context(&fakes, dir.path());
        Arc::get_mut(&mut context).unwrap().allocatable = Allocatable {
            cpu_milli: 4000,
            pods: 9,
            ..Allocatable::default()
        };

        let table = context.pod_table.clone();
        let pods = Pods::new(context, restored, mpsc::channel(1).1, fakes.clone());
        Self {
            fakes,
            pods,
            table,
            _dir: dir,
        }
    }

    async fn list(&mut self, listed: &[Pod]) {
        self.pods.handle_watch_event(Event::Init).await;
        for pod in listed {
            let event = Event::InitApply(pod.clone());
            self.pods.handle_watch_event(event).await;
        }
        self.pods.handle_watch_event(Event::InitDone).await;
    }

    /// Waits until the worker has found that its pod cannot start yet. Only then does it report.
    async fn await_held(&self, name: &str) {
        self.fakes.wait_for("status Pending").await;
        self.fakes.assert_never(&format!("sandbox {name}"));
    }

    /// Starts an agent whose pod `filler` has all four cores.
    async fn full() -> Self {
        let agent = Self::start(&[with_cores("filler", 4)]).await;
        agent.fakes.wait_for("status Running").await;
        agent
    }

    async fn apply(&mut self, pod: Pod) {
        self.pods.handle_watch_event(Event::Apply(pod)).await;
    }

    async fn delete_by_force(&mut self, name: &str) {
        self.pods
            .handle_watch_event(Event::Delete(with_cores(name, 0)))
            .await;
    }

    async fn end_first_container(&mut self) {
        let plan = self.fakes.plans.lock()[0].clone();
        let container = ContainerKey {
            pod_uid: plan.name.clone(),
            name: plan.name,
            attempt: plan.attempt,
            id: plan.id,
        };
        let exit = Exit {
            code: 0,
            signal: None,
            oom: false,
            started_at: SystemTime::now(),
            finished_at: SystemTime::now(),
        };
        self.pods
            .handle_runtime_event(RuntimeEvent::Exited { container, exit })
            .await;
    }
}

fn with_cores(name: &str, cores: u8) -> Pod {
    let resources = json!({"requests": {"cpu": cores.to_string()}});
    let mut pod =
        pod(json!({"containers": [{"name": name, "image": "a:1", "resources": resources}]}));
    pod.metadata.name = Some(name.to_owned());
    pod.metadata.uid = Some(name.to_owned());
    pod
}

fn annotated_as_static(name: &str) -> Pod {
    let mut pod = with_cores(name, 1);
    set_static(&mut pod, true);
    pod
}

#[tokio::test]
async fn a_pod_that_has_left_the_api_leaves_its_room_once_it_has_ended() {
    let mut agent = Agent::full().await;
    agent.fakes.log.lock().clear();

    agent.delete_by_force("filler").await;
    agent.apply(with_cores("successor", 4)).await;
    agent.await_held("successor").await;

    agent.end_first_container().await;
    agent.fakes.wait_for("start successor").await;
}

#[tokio::test]
async fn a_pod_that_is_missing_from_a_list_leaves_its_host_port_once_it_has_ended() {
    let with_port = |name| {
        let mut pod = with_cores(name, 0);
        let ports = json!([{"containerPort": 80, "hostPort": 80}]);
        pod.spec.as_mut().unwrap().containers[0].ports = serde_json::from_value(ports).unwrap();
        pod
    };
    let mut agent = Agent::start(&[with_port("old")]).await;
    agent.fakes.wait_for("status Running").await;
    agent.fakes.log.lock().clear();

    agent.list(&[with_port("new")]).await;
    agent.await_held("new").await;

    agent.end_first_container().await;
    agent.fakes.wait_for("start new").await;
}

#[tokio::test]
async fn a_new_pod_waits_for_the_processes_of_orphans() {
    let mut agent = Agent::before_list([("orphan".to_owned(), Restored::default())].into());
    let fakes = agent.fakes.clone();
    let removal = fakes.removal.lock().await;

    agent.list(&[with_cores("new", 0)]).await;
    agent.await_held("new").await;

    drop(removal);
    fakes.wait_for("start new").await;
}

#[tokio::test]
async fn a_static_pod_starts_once_its_victim_has_left() {
    let mut agent = Agent::full().await;
    agent.apply(annotated_as_static("static")).await;
    agent.fakes.wait_for("stop filler 30").await;

    // Other pods do not wait.
    agent.apply(with_cores("later", 0)).await;
    agent.fakes.wait_for("start later").await;
    agent.fakes.assert_never("start static");

    agent.end_first_container().await;
    agent.fakes.wait_for("start static").await;
}

#[tokio::test]
async fn an_annotation_does_not_make_a_pod_static() {
    let mut agent = Agent::full().await;

    agent.apply(annotated_as_static("copy")).await;

    agent.fakes.wait_for("event OutOfcpu").await;
}

#[tokio::test]
async fn a_restarted_agent_counts_the_admitted_pods_before_new_ones() {
    let mut admitted = with_cores("admitted", 3);
    admitted.status = serde_json::from_value(json!({"startTime": "2026-01-01T00:00:00Z"})).unwrap();

    let agent = Agent::start(&[with_cores("new", 2), admitted]).await;
    agent.fakes.wait_for("requested: 2000, used: 3000").await;
}

/// A pod that an earlier agent has given no cores, and whose resize waits since that second.
fn waiting_for_cores(name: &str, cores: u8, second: u8) -> Pod {
    let since = format!("2026-01-01T00:00:0{second}Z");
    let pending = json!({"type": "PodResizePending", "status": "True", "message": "no room", "lastTransitionTime": since});
    let container = json!({"name": name, "image": "a:1", "imageID": "", "ready": true, "restartCount": 0, "resources": {"requests": {"cpu": "0"}}});
    let status =
        json!({"startTime": since, "conditions": [pending], "containerStatuses": [container]});

    let mut pod = with_cores(name, cores);
    pod.status = serde_json::from_value(status).unwrap();
    pod
}

#[tokio::test]
async fn a_restarted_agent_counts_all_pods_before_it_grants_resizes_by_age() {
    let mut admitted = with_cores("admitted", 1);
    admitted.status = serde_json::from_value(json!({"startTime": "2026-01-01T00:00:00Z"})).unwrap();
    let too_large = waiting_for_cores("too-large", 4, 1);
    let younger = waiting_for_cores("younger", 3, 3);
    let older = waiting_for_cores("older", 2, 2);

    let agent = Agent::start(&[too_large, younger, older, admitted]).await;

    agent.fakes.wait_for("requested: 4000, used: 1000").await;
    agent.fakes.wait_for("requested: 3000, used: 3000").await;
}

/// A running Burstable pod whose CPU limits equal its requests.
fn running(name: &str, actuated: u8, granted: u8, wanted: u8) -> Pod {
    let cpu = |cores: u8| json!({"cpu": cores.to_string()});
    let resources = |cores| json!({"requests": cpu(cores), "limits": cpu(cores)});
    let container = json!({
        "name": name, "image": "a:1", "imageID": "", "ready": true, "restartCount": 0,
        "containerID": format!("kontiki://{name}"), "state": {"running": {}},
        "resources": resources(actuated), "allocatedResources": cpu(granted),
    });

    let mut pod = json!(with_cores(name, 0));
    pod["spec"]["containers"][0]["resources"] = resources(wanted);
    pod["status"] = json!({"startTime": "2026-01-01T00:00:00Z", "containerStatuses": [container]});
    serde_json::from_value(pod).unwrap()
}

#[tokio::test]
async fn a_restarted_agent_completes_a_granted_resize_and_keeps_its_room() {
    let mut urgent = running("urgent", 1, 1, 3);
    urgent.spec.as_mut().unwrap().priority = Some(1);

    let agent = Agent::restart(&[urgent, running("growing", 1, 3, 3)]).await;

    agent.fakes.wait_for("requested: 3000, used: 3000").await;
    agent.fakes.wait_for("ResizeCompleted").await;
    let resizes = agent.fakes.log().matches("resize Some(300000)").count();
    assert_eq!(resizes, 1, "{}", agent.fakes.log());
}

#[tokio::test]
async fn a_restarted_agent_does_not_return_the_room_of_an_unfinished_shrink() {
    let taken_back = running("taken-back", 3, 1, 3);

    let agent = Agent::restart(&[taken_back, running("other", 2, 2, 2)]).await;

    agent.fakes.wait_for("requested: 3000, used: 2000").await;
}

#[tokio::test]
async fn a_restarted_agent_gives_cgroups_the_limits_in_the_status() {
    let agent = Agent::restart(&[running("adopted", 2, 2, 2)]).await;

    agent.fakes.wait_for("status Running").await;
    let log = agent.fakes.log();
    assert!(log.contains("resize Some(200000) [Some(200000)]"), "{log}");
    agent.fakes.assert_never("event Resize");
}

#[tokio::test]
async fn a_pod_that_a_restore_brings_back_needs_room_again() {
    let mut agent = Agent::restart(&[running("stayed", 3, 3, 3)]).await;

    agent.apply(running("too-large", 2, 2, 2)).await;
    agent.apply(running("small", 1, 1, 1)).await;

    agent.fakes.wait_for("event OutOfcpu").await;
    agent.fakes.wait_for("start small").await;
    agent.fakes.assert_never("start too-large");
}

#[tokio::test]
async fn a_pod_that_comes_back_while_it_stops_starts_again_unless_it_leaves_once_more() {
    for leaves_again in [false, true] {
        let mut agent = Agent::full().await;

        agent.delete_by_force("filler").await;
        agent.apply(with_cores("filler", 4)).await;
        if leaves_again {
            agent.delete_by_force("filler").await;
        }
        agent.end_first_container().await;
        agent.pods.await_end().await;

        let has_worker = agent.table.find("ns", "filler").is_some();
        assert_eq!(has_worker, !leaves_again);
    }
}

#[tokio::test]
async fn a_pod_that_comes_back_while_its_orphan_is_removed_starts_afterwards() {
    let mut agent = Agent::before_list([("back".to_owned(), Restored::default())].into());
    let fakes = agent.fakes.clone();
    let removal = fakes.removal.lock().await;
    agent.list(&[]).await;

    agent.list(&[with_cores("back", 1)]).await;
    assert!(agent.table.find("ns", "back").is_none());
    fakes.wait_for("status").await;
    assert_eq!(fakes.statuses.lock()[0]["conditions"][0]["status"], "False");

    drop(removal);
    agent.pods.await_end().await;
    fakes.wait_for("status Running").await;

    // Its worker still hears of it.
    agent.delete_by_force("back").await;
    fakes.wait_for("stop back").await;
}

#[tokio::test]
async fn a_pod_whose_deletion_only_a_status_update_has_shown_can_come_back() {
    let mut agent = Agent::start(&[]).await;
    *agent.fakes.is_pod_gone.lock() = true;
    agent.apply(with_cores("back", 4)).await;
    agent.fakes.wait_for("stop back").await;

    *agent.fakes.is_pod_gone.lock() = false;
    agent.list(&[with_cores("back", 4)]).await;
    agent.end_first_container().await;
    agent.pods.await_end().await;

    agent.fakes.wait_for("status Running").await;
}

#[tokio::test]
async fn a_node_that_shuts_down_admits_nothing() {
    let mut agent = Agent::start(&[]).await;
    *agent.fakes.is_shutting_down.lock() = true;

    agent.apply(with_cores("late", 0)).await;

    agent.fakes.wait_for("event NodeShutdown").await;
}

#[tokio::test]
async fn freed_room_goes_to_the_resize_of_the_highest_priority_whose_pod_is_not_deleted() {
    let mut agent = Agent::full().await;
    for priority in 0..8 {
        // The pod is admitted with no cores, and then waits for three.
        for cores in [0, 3] {
            let mut pod = with_cores(&format!("p{priority}"), cores);
            pod.spec.as_mut().unwrap().priority = Some(priority);
            if (priority, cores) == (7, 3) {
                let deleted_at = json!("2026-01-01T00:00:00Z");
                pod.metadata.deletion_timestamp = serde_json::from_value(deleted_at).unwrap();
            }
            agent.apply(pod).await;
        }
    }

    let table = agent.table.clone();
    let has_grown = || Room::of_pod(&table.find("ns", "p6").unwrap().0).get(&Resource::Cpu) > 0;
    agent.delete_by_force("filler").await;
    agent.fakes.wait_for("stop filler").await;
    assert!(!has_grown());

    agent.end_first_container().await;
    agent.pods.await_departure().await;

    let (_, mut status) = table.find("ns", "p6").unwrap();
    let growth = status.wait_for(|_| has_grown());
    tokio::time::timeout(Duration::from_secs(30), growth)
        .await
        .unwrap()
        .unwrap();
}
