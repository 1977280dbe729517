//! How pods start, are probed and stop, and what becomes of them in an upgrade of the agent and in
//! a reboot.
//!
//! All pods are applied at once. Each one appends what happens to it to its notes, a file on the
//! node.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::{AGENT, boot, pod};
use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{KONTIKI, await_eq, stories, wait_for};

/// A store on the node, whose health service answers gRPC probes.
const STORE: &str = "kontiki store --data-dir /var/lib/probed \
    --listen-client-urls http://0.0.0.0:3379 --advertise-client-urls http://127.0.0.1:3379 \
    --listen-peer-urls http://127.0.0.1:3380 --initial-advertise-peer-urls http://127.0.0.1:3380 \
    --initial-cluster default=http://127.0.0.1:3380";
/// Notes the first line of each HTTP request.
const WEB_SERVER: &str = "nc -ll -p 80 -e sh -c \
    'read method path rest && echo $method $path >> $NOTES; printf \"HTTP/1.0 200 OK\\r\\n\\r\\n\"; cat >/dev/null'";

#[test]
fn pods_live_through_probes_hooks_an_upgrade_and_a_reboot() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = Node {
        machine: boot(&mut network, dir.path()),
        dir: dir.path().to_owned(),
    };
    node.machine.spawn("store", STORE);
    node.apply_at_once(
        [
            rejected_pods(),
            starting_pods(),
            stopping_pods(),
            ending_pods(),
            lasting_pods(),
        ]
        .concat(),
    );
    stories![
        rejected_pods_take_nothing_from_others(&node),
        pods_end_with_their_messages_or_at_their_deadline(&node),
        a_readiness_gate_holds_a_pod_back(&node),
        probes_decide_about_restarts_and_readiness(&node),
        containers_start_in_order(&node),
        containers_stop_in_order_after_their_hooks(&node),
        an_upgrade_of_the_agent_changes_nothing(&node),
        reboot(&node),
        init_containers_run_again_after_a_reboot(&node),
        a_pod_that_never_restarts_runs_once_although_the_api_missed_its_start(&node),
    ];
}

struct Node {
    machine: Machine,
    dir: PathBuf,
}

impl Node {
    /// The agent gets them in one burst, before it can report on any.
    fn apply_at_once(&self, mut pods: Vec<Value>) {
        for pod in &mut pods {
            pod["spec"]["nodeName"] = "node".into();
            pod["spec"]["volumes"] = json!([{"name": "notes", "hostPath": {"path": self.dir}}]);
        }
        self.machine.signal("agent", "STOP");
        self.machine
            .apply(&json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string());
        self.machine.signal("agent", "CONT");
    }

    fn status(&self, pod: &str, template: &str) -> String {
        self.machine
            .kubectl(&format!("get pod {pod} -o 'jsonpath={template}'"))
    }

    #[track_caller]
    fn await_status(&self, pod: &str, template: &str, expected: &str) {
        await_eq(|| self.status(pod, template), expected);
    }

    fn notes(&self, pod: &str) -> Vec<String> {
        std::fs::read_to_string(self.dir.join(pod))
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    #[track_caller]
    fn await_notes(&self, pod: &str, expected: &str) {
        await_eq(|| self.notes(pod).join(", "), expected);
    }

    /// Lets the scripts that [`wait_until`] this go on.
    fn announce(&self, what: &str) {
        std::fs::write(self.dir.join(what), "").unwrap();
    }
}

const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;

fn wait_until(what: &str) -> String {
    format!("until test -e /notes/{what}; do sleep 0.2; done")
}

/// A shell script, with further fields of a container.
fn container(name: &str, script: &str, fields: Value) -> Value {
    let pod_name =
        json!({"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    let container = json!({
        "name": name, "image": "busybox:1", "command": ["sh", "-c", script],
        "env": [pod_name, {"name": "NOTES", "value": "/notes/$(POD)"}],
        "volumeMounts": [{"name": "notes", "mountPath": "/notes"}],
        "resources": {"requests": {"cpu": "1m"}},
    });
    extended(container, fields)
}

/// A pod with these fields in its spec.
fn pod_with(name: &str, fields: Value) -> Value {
    let mut pod = pod(name, "exec sleep 1000");
    pod["spec"] = extended(pod["spec"].take(), fields);
    pod
}

fn extended(mut object: Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else {
        panic!("{fields} is not an object")
    };
    object.as_object_mut().unwrap().extend(fields);
    object
}

/// A script that notes its start and the signal that stops it. `/tmp/up` exists in between.
fn service(name: &str, signal: &str) -> String {
    format!(
        "trap 'echo {name} stops >> $NOTES; exit' {signal}; echo {name} starts >> $NOTES; touch /tmp/up; \
         sleep 1000 & wait"
    )
}

fn exec(script: &str) -> Value {
    json!({"exec": {"command": ["sh", "-c", script]}})
}

/// A probe that is patient with a busy machine.
fn probe(handler: Value) -> Value {
    extended(
        json!({"periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 100}),
        handler,
    )
}

fn sidecar(name: &str, script: &str, fields: Value) -> Value {
    let sidecar =
        json!({"restartPolicy": "Always", "startupProbe": probe(exec("test -e /tmp/up"))});
    container(name, script, extended(sidecar, fields))
}

fn rejected_pods() -> Vec<Value> {
    let greedy = container(
        "c",
        "true",
        json!({"resources": {"requests": {"cpu": "1000"}}}),
    );
    vec![
        pod_with("greedy", json!({"containers": [greedy]})),
        pod_with("elsewhere", json!({"nodeSelector": {"disk": "tape"}})),
        pod_with(
            "unsafe",
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}}),
        ),
    ]
}

const REJECTIONS: &str = "OutOfcpu NodeAffinity SysctlForbidden";

fn rejected_pods_take_nothing_from_others(node: &Node) {
    node.await_status(
        "greedy elsewhere unsafe",
        "{.items[*].status.reason}",
        REJECTIONS,
    );
    assert_eq!(
        node.status(
            "",
            r#"{.items[?(@.status.reason=="OutOfcpu")].metadata.name}"#
        ),
        "greedy"
    );
}

fn ending_pods() -> Vec<Value> {
    let fallback = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
    let containers = [
        container(
            "own",
            "echo log; printf file > /dev/termination-log; exit 1",
            fallback.clone(),
        ),
        container("log", "echo log; exit 1", fallback),
        container(
            "wordy",
            "printf %05000d 0 > /tmp/last",
            json!({"terminationMessagePath": "/tmp/last"}),
        ),
        container("mute", "echo log; exit 1", json!({})),
    ];
    vec![
        pod_with("messages", json!({"containers": containers})),
        pod_with("late", json!({"activeDeadlineSeconds": 2})),
    ]
}

fn pods_end_with_their_messages_or_at_their_deadline(node: &Node) {
    // Sorted by name, and each within a quarter of 12 KiB.
    let expected = format!("log=log\n,mute=,own=file,wordy={},", "0".repeat(3072));
    node.await_status(
        "messages",
        "{range .status.containerStatuses[*]}{.name}={.state.terminated.message},{end}",
        &expected,
    );
    node.await_status(
        "late",
        "{.status.phase} {.status.reason} {..running}",
        "Failed DeadlineExceeded ",
    );
}

fn starting_pods() -> Vec<Value> {
    // Only the first instance stops listening.
    let script = format!(
        "{WEB_SERVER} & mkdir /dev/shm/first && {} && kill $!; sleep 1000",
        wait_until("outage")
    );
    let tcp = probe(json!({"tcpSocket": {"port": "web"}}));
    let liveness = extended(tcp.clone(), json!({"failureThreshold": 1}));
    let probes = json!({"ports": [{"name": "web", "containerPort": 80}], "startupProbe": tcp, "livenessProbe": liveness});
    let grpc = |name: &str, port: u16| {
        container(
            name,
            "exec sleep 1000",
            json!({"readinessProbe": probe(json!({"grpc": {"port": port}}))}),
        )
    };
    let hook = exec(&format!("{}; echo hook ends >> $NOTES", wait_until("warm")));
    let hooked = [
        container(
            "first",
            &service("first", "TERM"),
            json!({"lifecycle": {"postStart": hook}}),
        ),
        container("second", &service("second", "TERM"), json!({})),
    ];
    vec![
        pod_with(
            "gated",
            json!({"readinessGates": [{"conditionType": "example.com/open"}]}),
        ),
        pod_with(
            "tcp",
            json!({"restartPolicy": "Always", "containers": [container("c", &script, probes)]}),
        ),
        pod_with(
            "grpc",
            json!({"hostNetwork": true, "containers": [grpc("closed", 1), grpc("open", 3379)]}),
        ),
        pod_with("post-start", json!({"containers": hooked})),
    ]
}

fn a_readiness_gate_holds_a_pod_back(node: &Node) {
    node.await_status(
        "gated",
        r#"{.status.conditions[?(@.type=="Ready")].reason}"#,
        "ReadinessGatesNotReady",
    );
    let open = json!({"status": {"conditions": [{"type": "example.com/open", "status": "True"}]}});
    node.machine.kubectl(&format!(
        "patch pod gated --subresource status --patch '{open}'"
    ));
    node.await_status("gated", READY, "True");
}

fn probes_decide_about_restarts_and_readiness(node: &Node) {
    let state = format!("{READY} {{..restartCount}} {{..lastState.terminated.exitCode}}");
    node.await_status("tcp", &state, "True 0 ");
    node.announce("outage");
    node.await_status("grpc", "{..ready}", "false true");
    node.await_status("tcp", &state, "True 1 137");
}

const SIDECARS_START: &str = "a crashes, a starts, b starts, main starts";

fn containers_start_in_order(node: &Node) {
    node.await_notes("sidecars", SIDECARS_START);
    node.await_notes("post-start", "first starts");
    node.await_status(
        "post-start",
        "{..waiting.reason}",
        "ContainerCreating ContainerCreating",
    );
    node.announce("warm");
    node.await_notes("post-start", "first starts, hook ends, second starts");
}

fn stopping_pods() -> Vec<Value> {
    let pre_stop = |hook: Value| json!({"lifecycle": {"preStop": hook}});
    let noted = || {
        pre_stop(exec(&format!(
            "echo hook >> $NOTES; {}",
            wait_until("drained")
        )))
    };
    let crashing = format!(
        "mkdir /dev/shm/first && echo a crashes >> $NOTES && exit 1; {}",
        service("a", "TERM")
    );
    let sidecars = [
        sidecar("a", &crashing, noted()),
        sidecar("b", &service("b", "TERM"), noted()),
    ];
    let mut http = pre_stop(json!({"httpGet": {"port": 80, "path": "/drain"}}));
    http["readinessProbe"] = probe(json!({"tcpSocket": {"port": 80}}));
    let main = |name: &str, script: &str, fields: Value| {
        let spec = json!({"os": {"name": "linux"}, "terminationGracePeriodSeconds": 600});
        pod_with(
            name,
            extended(
                spec,
                json!({"containers": [container("main", script, fields)]}),
            ),
        )
    };
    let mut with_sidecars = main("sidecars", &service("main", "TERM"), noted());
    with_sidecars["spec"]["initContainers"] = json!(sidecars);
    vec![
        with_sidecars,
        main(
            "http",
            &format!("{WEB_SERVER} & {}", service("main", "TERM")),
            http,
        ),
        main(
            "sleep",
            &service("main", "TERM"),
            pre_stop(json!({"sleep": {"seconds": 2}})),
        ),
        main(
            "signal",
            &service("main", "XCPU"),
            json!({"lifecycle": {"stopSignal": "SIGXCPU"}}),
        ),
    ]
}

fn containers_stop_in_order_after_their_hooks(node: &Node) {
    node.await_status("http", READY, "True");
    node.await_status("signal", "{.status..stopSignal}", "SIGXCPU");
    ["http", "sleep", "signal"]
        .iter()
        .for_each(|pod| node.await_notes(pod, "main starts"));
    let deleted_at = SystemTime::now();
    node.machine
        .kubectl("delete pod sleep sidecars http signal --wait=false");
    node.await_notes("sidecars", &format!("{SIDECARS_START}, hook, hook, hook"));
    node.machine
        .kubectl("delete pod sidecars --grace-period 300 --wait=false");
    node.machine.kubectl("label pod sidecars changed=yes");
    node.announce("drained");
    node.await_notes(
        "sidecars",
        &format!("{SIDECARS_START}, hook, hook, hook, main stops, b stops, a stops"),
    );
    node.await_notes("http", "main starts, GET /drain, main stops");
    node.await_notes("signal", "main starts, main stops");
    node.await_notes("sleep", "main starts, main stops");
    let stopped_at = node
        .dir
        .join("sleep")
        .metadata()
        .unwrap()
        .modified()
        .unwrap();
    assert!(
        stopped_at >= deleted_at + Duration::from_secs(2),
        "the sleep hook was cut short"
    );
}

fn lasting_pods() -> Vec<Value> {
    let probes = json!({
        "startupProbe": probe(exec("echo startup >> $NOTES")),
        "readinessProbe": extended(probe(exec("echo readiness >> $NOTES")), json!({"initialDelaySeconds": 3})),
    });
    let endless_hook = json!({"lifecycle": {"postStart": exec("echo hook >> $NOTES; sleep 1000")}});
    let init = container("init", "echo init >> $NOTES", json!({}));
    let prepared = json!({
        "restartPolicy": "Always",
        "initContainers": [init, sidecar("side", &service("side", "TERM"), json!({}))],
        "containers": [container("main", &service("main", "TERM"), json!({}))],
    });
    vec![
        pod_with(
            "probed",
            json!({"containers": [container("c", "exec sleep 1000", probes)]}),
        ),
        pod_with(
            "interrupted",
            json!({"containers": [container("c", "exec sleep 1000", endless_hook)]}),
        ),
        pod_with("prepared", prepared),
        pod_with(
            "unreported",
            json!({"containers": [container("c", "echo runs >> $NOTES; exec sleep 1000", json!({}))]}),
        ),
        pod_with(
            "done",
            json!({"initContainers": [init], "containers": [container("c", "true", json!({}))]}),
        ),
    ]
}

const PREPARED_START: &str = "init, side starts, main starts";

fn an_upgrade_of_the_agent_changes_nothing(node: &Node) {
    node.await_status(
        "probed prepared",
        &READY.replace("{.", "{.items[*]."),
        "True True",
    );
    node.await_notes("interrupted", "hook");
    let statuses = || {
        node.status(
            "probed prepared tcp done greedy elsewhere unsafe",
            "{.items[*].status}",
        )
    };
    let before = statuses();
    std::fs::copy(KONTIKI, node.dir.join("kontiki")).unwrap();
    node.machine.stop("agent");
    let probed = node.notes("probed").len();
    node.machine
        .spawn_agent(&format!("{}/{AGENT}", node.dir.display()));
    node.await_status("interrupted", READY, "True");
    wait_for("two more probes", TIMEOUT, || {
        (node.notes("probed").len() >= probed + 2).then_some(())
    });
    assert_eq!(statuses(), before);
    assert_eq!(
        node.notes("probed")
            .iter()
            .filter(|note| *note == "startup")
            .count(),
        1
    );
    assert_eq!(node.notes("interrupted"), ["hook"]);
    assert_eq!(node.notes("prepared").join(", "), PREPARED_START);
}

fn reboot(node: &Node) {
    node.await_notes("unreported", "runs");
    node.machine.lose_pods();

    let unstarted = json!([{"op": "replace", "path": "/status", "value": {"phase": "Pending"}}]);
    node.machine.kubectl(&format!(
        "patch pod unreported --subresource status --type json --patch '{unstarted}'"
    ));
    assert_eq!(
        node.status("unreported", "{.status.phase}{..containerID}"),
        "Pending"
    );

    node.machine.spawn_agent(AGENT);
}

fn a_pod_that_never_restarts_runs_once_although_the_api_missed_its_start(node: &Node) {
    node.await_status(
        "unreported",
        "{.status.phase} {..terminated.reason} {..restartCount}",
        "Failed ContainerStatusUnknown 0",
    );
    assert_eq!(node.notes("unreported"), ["runs"]);
}

fn init_containers_run_again_after_a_reboot(node: &Node) {
    node.await_notes("prepared", &format!("{PREPARED_START}, {PREPARED_START}"));
    node.await_status(
        "prepared",
        &format!("{READY} {{..restartCount}}"),
        "True 1 1 1",
    );
    node.await_status(
        "probed",
        "{.status.phase} {..terminated.reason}",
        "Failed ContainerStatusUnknown",
    );
    assert_eq!(
        node.status("done", "{.status.phase} {..terminated.reason}"),
        "Succeeded Completed Completed"
    );
    assert_eq!(node.notes("done"), ["init"]);
}
