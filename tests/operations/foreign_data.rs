//! What other distributions of Kubernetes leave behind is refused before anything is stored.

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{text, wait_for};

const DATA_DIR: &str = "/var/lib/kontiki/server";

#[test]
fn a_snapshot_is_refused_only_if_kube_apiserver_has_written_its_namespaces() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    machine.spawn("store", "kontiki store --data-dir old");
    wait_for("the store", TIMEOUT, || {
        machine
            .run("etcdctl put ready yes")
            .status
            .success()
            .then_some(())
    });

    let put = |key: &str, value: &str| {
        machine.succeed(&format!("printf '{value}' | etcdctl put /registry/{key}"))
    };
    put("namespaces/default", r"k8s\0protobuf");
    put("configmaps/default/stray", r"k8s\0protobuf");
    machine.succeed("kontiki snapshot save foreign.db");
    put("namespaces/default", "{}");
    machine.succeed("kontiki snapshot save own.db");
    machine.stop("store");

    for command in ["verify foreign.db", "restore foreign.db --yes"] {
        let refused = machine.run(&format!("kontiki backup {command}"));
        let is_explained = text(&refused.stderr).contains("kube-apiserver has written its objects");
        assert!(!refused.status.success() && is_explained, "{refused:?}");
    }
    assert!(!machine.path(DATA_DIR).exists());

    machine.succeed("kontiki backup restore own.db --yes");
}

#[test]
fn a_server_starts_once_its_unusable_token_key_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    let p256 = "-pkeyopt ec_paramgen_curve:P-256";
    machine.succeed(&format!(
        "mkdir -p {DATA_DIR}/pki && cd {DATA_DIR}/pki && openssl genpkey -algorithm ED25519 -out sa.key && \
         openssl req -x509 -newkey ec {p256} -nodes -keyout ca.key -out ca.crt -subj /CN=kubernetes"
    ));

    let refused = machine.run("kontiki server");
    assert!(
        text(&refused.stderr).contains("pki/sa.key: "),
        "{refused:?}"
    );

    machine.succeed(&format!(
        "openssl genpkey -algorithm EC {p256} -out {DATA_DIR}/pki/sa.key"
    ));
    machine.spawn("server", "kontiki server");
    let ask = format!("kubectl --kubeconfig {DATA_DIR}/admin.kubeconfig get --raw /readyz");
    wait_for("the server", TIMEOUT, || {
        machine.run(&ask).status.success().then_some(())
    });
}

#[test]
fn status_names_unreadable_objects_and_the_lack_of_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    machine.spawn("server", "kontiki server");
    machine.await_status(0, |_| true);
    let report = machine.succeed("kontiki status");
    assert!(report.contains("NONE, so no pod can run"), "{report}");

    machine.succeed(&format!(
        r". {DATA_DIR}/etcdctl.env && printf 'k8s\0' | etcdctl put /registry/pods/default/foreign"
    ));
    machine.await_status(1, |report| {
        let problem = report["problems"][0]["message"].as_str().unwrap();
        problem.contains("1 of the stored pods cannot be read")
            && problem.ends_with("default/foreign")
    });
}
