//! Pods on a whole cluster: kubectl, three servers, two node agents.
//!
//! xtask: slow

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::footprint::{Footprint, links};
use crate::support::{KONTIKI, Kubectl, signal, stories, wait_for};

fn pod(name: &str, spec: &str) -> String {
    format!("apiVersion: v1\nkind: Pod\nmetadata:\n  name: {name}\nspec:\n{spec}\n")
}

/// A pod with one busybox container that runs a shell command once.
fn once(name: &str, line: &str) -> String {
    pod(
        name,
        &format!(
            "  restartPolicy: Never\n  containers:\n  - name: c\n    image: busybox\n    command: [\"sh\", \"-c\", {line:?}]"
        ),
    )
}

#[test]
fn pods_behave_as_in_kubernetes() {
    let links = links();
    let mut dev = Dev::start(3, 2);
    let kubectl = dev.kubectl();
    stories![
        the_example(&kubectl),
        exit_codes_and_reasons(&kubectl),
        a_missing_command(&kubectl),
        environment_and_volumes(&kubectl),
        several_containers(&kubectl),
        restarts(&kubectl),
        a_missing_image(&kubectl),
        out_of_memory(&kubectl),
        graceful_end(&kubectl),
        resize(&kubectl),
        explanation(&dev, &kubectl),
    ];

    // Shows that leftovers would be found. A pod's mounts are in its own namespace.
    kubectl.file("apply", &once("resident", "exec sleep 100000"));
    kubectl.await_field("pod/resident", ".status.phase", "Running");
    let running = Footprint::of(&dev, &links);
    let has_process = |line: &str| {
        running
            .processes
            .iter()
            .any(|process| process.contains(line))
    };
    assert!(
        ["kontiki shim", "node-agent", "sleep 100000"]
            .into_iter()
            .all(has_process),
        "{running:#?}"
    );
    assert!(
        !running.cgroups.is_empty() && !running.links.is_empty(),
        "{running:#?}"
    );

    dev.stop();
    assert_eq!(
        Footprint::of(&dev, &links),
        Footprint::default(),
        "resources were left behind"
    );
}

#[test]
fn pods_survive_a_killed_agent() {
    let links = links();
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    kubectl.file(
        "apply",
        &once("survivor", "echo started; sleep 3; echo finished; exit 7"),
    );
    kubectl.await_field("pod/survivor", ".status.phase", "Running");
    signal(dev.pid("node-1"), rustix::process::Signal::KILL);
    let mut agent = restart_agent(&dev);
    kubectl.await_field("pod/survivor", ".status.phase", "Failed");
    kubectl.await_field(
        "pod/survivor",
        ".status.containerStatuses[0].state.terminated.exitCode",
        "7",
    );
    assert_eq!(kubectl.run(&["logs", "survivor"]), "started\nfinished\n");

    kubectl.run(&["delete", "pod", "survivor"]);
    assert!(agent.terminate(Duration::from_secs(20)).success());
    dev.stop();
    assert_eq!(
        Footprint::of(&dev, &links),
        Footprint::default(),
        "resources were left behind"
    );
}

/// Only the cgroup of the pods is short of memory, never this machine.
#[test]
fn a_pod_is_evicted_when_memory_runs_short() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    signal(dev.pid("node-1"), rustix::process::Signal::KILL);
    let mut arguments = agent_arguments(&dev);
    let value_of = |arguments: &[String], name: &str| {
        arguments
            .iter()
            .position(|argument| argument == name)
            .unwrap()
            + 1
    };
    let thresholds = value_of(&arguments, "--eviction-hard");
    arguments[thresholds] = "memory.available<128Mi".to_owned();
    let mut agent = start_agent(&dev, &arguments);

    let modest = "  containers:\n  - name: c\n    image: busybox\n    command: [sleep, \"1000\"]\n    resources: {requests: {memory: 64Mi}}";
    kubectl.file("apply", &pod("modest", modest));
    kubectl.await_field("pod/modest", ".status.phase", "Running");
    limit_memory(
        &arguments[value_of(&arguments, "--cgroup-parent")],
        256 << 20,
    );
    let greedy = "  containers:\n  - name: c\n    image: busybox\n    command: [sh, -c, \"dd if=/dev/zero of=/v/file bs=1M count=160; sleep 1000\"]\n    \
                  volumeMounts: [{name: v, mountPath: /v}]\n  volumes: [{name: v, emptyDir: {medium: Memory}}]";
    kubectl.file("apply", &pod("greedy", greedy));
    kubectl.await_field("pod/greedy", ".status.reason", "Evicted");
    assert_eq!(kubectl.field("pod/greedy", ".status.phase"), "Failed");
    let message = kubectl.field("pod/greedy", ".status.message");
    assert!(
        message.starts_with("The node was low on resource: memory. Threshold quantity: 128Mi, "),
        "{message}"
    );

    // The cluster keeps new pods away from the node.
    kubectl.await_field(
        "node/node-1",
        ".status.conditions[?(@.type==\"MemoryPressure\")].status",
        "True",
    );
    kubectl.await_field(
        "node/node-1",
        ".spec.taints[*].key",
        "node.kubernetes.io/memory-pressure",
    );
    kubectl.file("apply", &once("late", "true"));
    kubectl.await_field(
        "pod/late",
        ".status.conditions[?(@.type==\"PodScheduled\")].reason",
        "Unschedulable",
    );
    assert_eq!(kubectl.field("pod/modest", ".status.phase"), "Running");
    assert!(agent.terminate(Duration::from_secs(20)).success());
    dev.stop();
}

/// Limits all pods of an agent together.
fn limit_memory(cgroup_parent: &str, bytes: u64) {
    let root = Path::new("/sys/fs/cgroup");
    let files = [("memory", "memory.limit_in_bytes"), ("", "memory.max")];
    let found =
        files.map(|(controller, name)| root.join(controller).join(cgroup_parent).join(name));
    let file = found
        .iter()
        .find(|file| file.exists())
        .expect("the memory controller is missing");
    std::fs::write(file, bytes.to_string()).unwrap();
}

/// Starts the agent again, with the command line from `kontiki dev`.
fn restart_agent(dev: &Dev) -> crate::support::Process {
    start_agent(dev, &agent_arguments(dev))
}

fn agent_arguments(dev: &Dev) -> Vec<String> {
    let arguments = dev.ready["agents"][0]["arguments"].as_array().unwrap();
    let arguments = arguments
        .iter()
        .map(|argument| argument.as_str().unwrap().to_owned());
    arguments
        .filter(|argument| argument != "--end-with-parent")
        .collect()
}

fn start_agent(dev: &Dev, arguments: &[String]) -> crate::support::Process {
    let mut command = std::process::Command::new(crate::support::KONTIKI);
    crate::support::Process::spawn(
        "agent",
        command.args(arguments),
        &dev.dir.path().join("agent-2.log"),
    )
}

fn the_example(kubectl: &Kubectl) {
    kubectl.file(
        "apply",
        &pod(
            "command-demo",
            "  restartPolicy: OnFailure\n  containers:\n  - name: demo-container\n    image: busybox\n    command: [\"sh\", \"-c\"]\n    args: [\"echo $HOSTNAME; echo $(KUBERNETES_PORT)\"]",
        ),
    );
    kubectl.await_field("pod/command-demo", ".status.phase", "Succeeded");
    assert_eq!(
        kubectl.run(&["logs", "command-demo"]),
        "command-demo\ntcp://10.96.0.1:443\n"
    );
    let table = kubectl.run(&["get", "pod", "command-demo"]);
    assert!(
        table.contains("Completed") && table.contains("0/1"),
        "{table}"
    );
    let events = kubectl.run(&[
        "get",
        "events",
        "--field-selector",
        "involvedObject.name=command-demo",
        "-o",
        "name",
    ]);
    assert!(
        events.lines().count() >= 4,
        "Scheduled, Pulled, Created, Started: {events}"
    );
}

fn exit_codes_and_reasons(kubectl: &Kubectl) {
    kubectl.file("apply", &once("exit-3", "echo failing >&2; exit 3"));
    kubectl.await_field("pod/exit-3", ".status.phase", "Failed");
    assert_eq!(
        kubectl.field(
            "pod/exit-3",
            ".status.containerStatuses[0].state.terminated.exitCode"
        ),
        "3"
    );
    assert_eq!(
        kubectl.field(
            "pod/exit-3",
            ".status.containerStatuses[0].state.terminated.reason"
        ),
        "Error"
    );
    assert_eq!(kubectl.run(&["logs", "exit-3"]), "failing\n");
    // Kubernetes expands `$$$$` to `$$`, so the inner shell kills itself.
    kubectl.file("apply", &once("killed", "sh -c 'kill -9 $$$$'; exit $?"));
    kubectl.await_field(
        "pod/killed",
        ".status.containerStatuses[0].state.terminated.exitCode",
        "137",
    );
}

fn a_missing_command(kubectl: &Kubectl) {
    let spec = "  restartPolicy: Never\n  containers:\n  - name: c\n    image: busybox\n    command: [\"no-such-command\"]";
    kubectl.file("apply", &pod("missing", spec));
    kubectl.await_field(
        "pod/missing",
        ".status.containerStatuses[0].state.terminated.reason",
        "StartError",
    );
    assert_eq!(
        kubectl.field(
            "pod/missing",
            ".status.containerStatuses[0].state.terminated.exitCode"
        ),
        "128"
    );
    let message = kubectl.field(
        "pod/missing",
        ".status.containerStatuses[0].state.terminated.message",
    );
    assert!(
        message.contains("\"no-such-command\": executable file not found in $PATH"),
        "{message}"
    );
}

fn environment_and_volumes(kubectl: &Kubectl) {
    kubectl.run(&[
        "create",
        "configmap",
        "settings",
        "--from-literal=colour=blue",
        "--from-literal=file.txt=content",
    ]);
    kubectl.run(&[
        "create",
        "secret",
        "generic",
        "hidden",
        "--from-literal=word=swordfish",
    ]);
    let spec = r#"  restartPolicy: Never
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: settings, configMap: {name: settings}}
  - {name: hidden, secret: {secretName: hidden}}
  - {name: token, projected: {sources: [{serviceAccountToken: {path: token}}]}}
  containers:
  - name: c
    image: busybox
    workingDir: /scratch
    env:
    - {name: PLAIN, value: "plain $(COLOUR) $$(COLOUR)"}
    - {name: COLOUR, valueFrom: {configMapKeyRef: {name: settings, key: colour}}}
    - {name: AFTER, value: "$(COLOUR)"}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: WORD, valueFrom: {secretKeyRef: {name: hidden, key: word}}}
    command: ["sh", "-c"]
    args: ["echo $PLAIN/$AFTER/$NODE/$WORD; pwd; touch here; cat /settings/file.txt /hidden/word; echo; cut -c-3 /token/token; id -u; echo $(AFTER)"]
    securityContext: {runAsUser: 0}
    volumeMounts:
    - {name: scratch, mountPath: /scratch}
    - {name: settings, mountPath: /settings}
    - {name: hidden, mountPath: /hidden}
    - {name: token, mountPath: /token}"#;
    kubectl.file("apply", &pod("volumes", spec));
    kubectl.await_field("pod/volumes", ".status.phase", "Succeeded");
    assert_eq!(
        kubectl.run(&["logs", "volumes"]),
        "plain $(COLOUR) $(COLOUR)/blue/volumes/swordfish\n/scratch\ncontentswordfish\neyJ\n0\nblue\n"
    );
}

fn several_containers(kubectl: &Kubectl) {
    let spec = r#"  restartPolicy: Never
  volumes: [{name: shared, emptyDir: {}}]
  initContainers:
  - name: first
    image: busybox
    command: ["sh", "-c", "echo from init > /shared/file"]
    volumeMounts: [{name: shared, mountPath: /shared}]
  containers:
  - name: a
    image: busybox
    command: ["cat", "/shared/file"]
    volumeMounts: [{name: shared, mountPath: /shared}]
  - name: b
    image: busybox
    command: ["sh", "-c", "hostname; id -u"]
    securityContext: {runAsUser: 1234}"#;
    kubectl.file("apply", &pod("several", spec));
    kubectl.await_field("pod/several", ".status.phase", "Succeeded");
    assert_eq!(kubectl.run(&["logs", "several", "-c", "a"]), "from init\n");
    assert_eq!(
        kubectl.run(&["logs", "several", "-c", "b"]),
        "several\n1234\n"
    );
}

fn restarts(kubectl: &Kubectl) {
    let spec = "  containers:\n  - name: c\n    image: busybox\n    command: [\"sh\", \"-c\", \"echo run; exit 1\"]";
    kubectl.file("apply", &pod("crashing", spec));
    kubectl.await_field(
        "pod/crashing",
        ".status.containerStatuses[0].state.waiting.reason",
        "CrashLoopBackOff",
    );
    let message = kubectl.field(
        "pod/crashing",
        ".status.containerStatuses[0].state.waiting.message",
    );
    assert!(
        message.contains("restarting failed container=c pod=crashing_default("),
        "{message}"
    );
    assert_eq!(kubectl.field("pod/crashing", ".status.phase"), "Running");
    assert_eq!(kubectl.run(&["logs", "crashing", "--previous"]), "run\n");
    kubectl.run(&["delete", "pod", "crashing"]);
}

fn a_missing_image(kubectl: &Kubectl) {
    let spec = "  containers:\n  - {name: c, image: \"127.0.0.1:1/nothing:1\"}";
    kubectl.file("apply", &pod("no-image", spec));
    wait_for("the reason", TIMEOUT, || {
        let reason = kubectl.field(
            "pod/no-image",
            ".status.containerStatuses[0].state.waiting.reason",
        );
        matches!(reason.as_str(), "ErrImagePull" | "ImagePullBackOff").then_some(())
    });
    let message = kubectl.field(
        "pod/no-image",
        ".status.containerStatuses[0].state.waiting.message",
    );
    assert!(message.contains("127.0.0.1:1"), "{message}");
    kubectl.run(&["delete", "pod", "no-image"]);
    let spec = "  containers:\n  - {name: c, image: absent:1, imagePullPolicy: Never}";
    kubectl.file("apply", &pod("never", spec));
    kubectl.await_field(
        "pod/never",
        ".status.containerStatuses[0].state.waiting.reason",
        "ErrImageNeverPull",
    );
    kubectl.run(&["delete", "pod", "never"]);
}

fn out_of_memory(kubectl: &Kubectl) {
    let spec = "  restartPolicy: Never\n  containers:\n  - name: c\n    image: busybox\n    command: [\"tail\", \"/dev/zero\"]\n    resources: {limits: {memory: 16Mi}}";
    kubectl.file("apply", &pod("greedy", spec));
    kubectl.await_field(
        "pod/greedy",
        ".status.containerStatuses[0].state.terminated.reason",
        "OOMKilled",
    );
    assert_eq!(
        kubectl.field(
            "pod/greedy",
            ".status.containerStatuses[0].state.terminated.exitCode"
        ),
        "137"
    );
}

fn resize(kubectl: &Kubectl) {
    let spec = r#"  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: busybox
    command: ["sleep", "1000"]
    resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {cpu: 100m, memory: 64Mi}}
    resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]"#;
    kubectl.file("apply", &pod("resized", spec));
    kubectl.await_field("pod/resized", ".status.phase", "Running");
    let patch = |resources: &str| {
        format!(
            "{{\"spec\": {{\"containers\": [{{\"name\": \"c\", \"resources\": {resources}}}]}}}}"
        )
    };
    let resize = |resources: &str| {
        ["patch", "pod", "resized", "--subresource=resize", "-p"]
            .map(str::to_owned)
            .into_iter()
            .chain([patch(resources)])
            .collect::<Vec<_>>()
    };
    let run = |arguments: Vec<String>| {
        kubectl.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    };
    run(resize(
        r#"{"requests": {"cpu": "150m"}, "limits": {"cpu": "200m"}}"#,
    ));
    kubectl.await_field(
        "pod/resized",
        ".status.containerStatuses[0].resources.limits.cpu",
        "200m",
    );
    assert_eq!(
        kubectl.field("pod/resized", ".status.containerStatuses[0].restartCount"),
        "0"
    );
    run(resize(r#"{"limits": {"memory": "128Mi"}}"#));
    kubectl.await_field(
        "pod/resized",
        ".status.containerStatuses[0].restartCount",
        "1",
    );
    kubectl.await_field(
        "pod/resized",
        ".status.containerStatuses[0].resources.limits.memory",
        "128Mi",
    );
    kubectl.await_field(
        "pod/resized",
        ".status.conditions[?(@.type==\"PodResizeInProgress\")].status",
        "",
    );
    let refused = kubectl.refused(&[
        "patch",
        "pod",
        "resized",
        "--subresource=resize",
        "-p",
        &patch(r#"{"requests": {"cpu": "1000"}, "limits": {"cpu": "1000"}}"#),
    ]);
    assert!(
        refused.contains("node didn't have enough allocatable resources: cpu"),
        "{refused}"
    );
    kubectl.run(&["delete", "pod", "resized"]);
}

fn explanation(dev: &Dev, kubectl: &Kubectl) {
    kubectl.file(
        "apply",
        &pod(
            "picky",
            "  nodeSelector: {disk: ssd}\n  containers: [{name: c, image: busybox}]",
        ),
    );
    let output = Command::new(KONTIKI)
        .args(["why", "picky", "--kubeconfig"])
        .arg(dev.kubeconfig())
        .output()
        .unwrap();
    let explained = String::from_utf8(output.stdout).unwrap();
    let lacking = "lacks the label disk=ssd";
    assert_eq!(
        explained,
        format!("default/picky has no node yet.\n  node-1  {lacking}\n  node-2  {lacking}\n")
    );
    kubectl.run(&["delete", "pod", "picky"]);
}

fn graceful_end(kubectl: &Kubectl) {
    let line = "trap 'echo ending; exit 0' TERM; echo ready; while true; do sleep 0.1; done";
    kubectl.file("apply", &once("graceful", line));
    wait_for("the container to be ready", TIMEOUT, || {
        let output = kubectl.command(&["logs", "graceful"]).output().unwrap();
        crate::support::text(&output.stdout)
            .contains("ready")
            .then_some(())
    });
    let started = std::time::Instant::now();
    kubectl.run(&["delete", "pod", "graceful"]);
    assert!(
        started.elapsed() < Duration::from_secs(20),
        "the container exits on SIGTERM, before the grace period ends"
    );
    assert!(
        kubectl
            .refused(&["get", "pod", "graceful"])
            .contains("pods \"graceful\" not found")
    );
}
