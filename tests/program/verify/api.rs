//! The Kubernetes API, of servers that the command starts and of running ones.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::verify;
use crate::support::await_eq;
use crate::support::dev::Dev;

const ROUND: &str = "saved/round-000001.json";

#[test]
fn new_servers_pass_and_a_planted_anomaly_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // The second round has a single server, whose restart expires every watch.
    let flags = [
        "--api",
        "--faults=kill,membership",
        "--seed=3",
        "--duration=18s",
        "--save=saved",
    ];
    let ran = verify(dir, &flags);
    ran.assert(0, "(API, 3 servers");
    ran.assert(0, "(API, 1 server");
    verify(dir, &["--check=saved"]).assert(0, "\npassed\n");

    // Two clients get 200 for one update.
    edit(dir, |history| {
        let operations = history["operations"].as_array_mut().unwrap();
        let is_update = |it: &&Value| {
            it["request"]["update"]["version"].is_u64() && it["outcome"]["done"].is_object()
        };
        let twins: Vec<Value> = operations.iter().filter(is_update).cloned().collect();
        operations.extend(twins);
    });
    verify(dir, &["--check=edited.json"]).assert(1, "anomaly success,");

    edit(dir, |history| history["watches"] = Value::Array(Vec::new()));
    verify(dir, &["--check=edited.json"]).assert(1, "no verdict: clients saw");

    verify(dir, &["--check=saved", "--porcupine=out"]).assert(1, "only the history of a store");
}

fn edit(dir: &Path, change: impl FnOnce(&mut Value)) {
    let mut file: Value = serde_json::from_slice(&fs::read(dir.join(ROUND)).unwrap()).unwrap();
    change(&mut file["history"]["api"]);
    fs::write(dir.join("edited.json"), file.to_string()).unwrap();
}

#[test]
fn a_running_api_passes_unless_a_command_makes_a_change_that_no_client_asked_for() {
    let mut dev = Dev::start(3, 0);
    let dir = tempfile::tempdir().unwrap();
    let kubectl = dev.kubectl();
    let kubeconfig = format!("--kubeconfig={}", dev.kubeconfig().display());

    let url = |name| dev.process(name)["api_url"].as_str().unwrap();
    let servers = format!(
        "--servers={}",
        ["server-1", "server-2", "server-3"].map(url).join(",")
    );
    let run = |commands: &[&str]| {
        let flags = ["--api", &kubeconfig, &servers, "--duration=5s"];
        verify(dir.path(), &[&flags, commands].concat())
    };

    let pid = dev.pid("server-2");
    let fault = format!("--fault=kill -STOP {pid}");
    let heal = format!("--heal=kill -CONT {pid}");
    let ran = run(&[&fault, &heal]);
    ran.assert(0, "(API, 3 servers");
    ran.assert(0, "\npassed\n");

    let program = crate::support::programs::pinned("kubectl");
    let call = format!("{} {kubeconfig}", program.display());
    let intruder = format!(
        "--fault=for namespace in $({call} get namespaces -o name | grep -o 'kontiki-verify-.*'); do \
         {call} -n $namespace create configmap verify-intruder \
         --from-literal=count=7 --from-literal=older=0 --from-literal=newer=0; done; true"
    );
    run(&[&intruder]).assert(1, "anomaly causality,");

    let left = || {
        kubectl
            .run(&["get", "namespaces"])
            .matches("verify")
            .count()
            .to_string()
    };
    await_eq(left, "0");
    dev.stop();
}
