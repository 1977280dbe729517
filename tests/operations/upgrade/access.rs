//! Who may replace a machine's program.
//!
//! xtask: guard

use super::{Site, assert_says, command, programs, refusal};
use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::{text, wait_for};

const ROUTE: &str = "/kontiki/v1/upgrade";
const NODE_KUBECONFIG: &str = "/var/lib/kontiki/node-agent/agent.kubeconfig";
const NEEDS_ADMINISTRATOR: &str = "needs a client certificate of the group system:masters";

/// Everything that a role can grant on nodes and on paths.
const MONITOR: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: monitor}
rules:
- {apiGroups: [""], resources: [nodes, nodes/proxy], verbs: ["*"]}
- {nonResourceURLs: ["*"], verbs: ["*"]}
"#;

/// Posts a message, and returns the answer or kubectl's complaint.
fn post(machine: &Machine, flags: &str, path: &str, message: &str) -> String {
    let line = format!("echo '{message}' | kubectl {flags} create --raw {path} -f - 2>&1");
    text(&machine.run(&line).stdout)
}

/// Asks the machine to describe itself, which changes nothing.
fn describe(machine: &Machine, flags: &str, path: &str) -> String {
    post(machine, flags, path, r#""describe""#)
}

#[test]
fn only_an_administrator_reaches_the_route_and_a_machine_can_opt_out() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.spawn_up("kontiki up --no-upgrade");
    let join = first.join_commands("up").swap_remove(0);
    first.await_node("first");

    first.apply(MONITOR);
    first.kubectl("create clusterrolebinding monitor --clusterrole monitor --user monitor");
    first.kubectl("create rolebinding tenant --clusterrole admin --user tenant");
    for user in ["monitor", "tenant"] {
        first.succeed(&format!("kontiki kubeconfig --user {user} --out {user}"));
    }
    let token = join
        .split(' ')
        .skip_while(|word| *word != "--token")
        .nth(1)
        .unwrap();

    let [api, agent] = [6443, 10250].map(|port| {
        format!(
            "--server https://{}:{port} --insecure-skip-tls-verify",
            first.address
        )
    });
    only_an_administrator_is_answered(first, &api, token);
    only_an_administrator_is_answered(first, &agent, token);
    nobody_is_answered_through_the_node_proxy(first);
    a_revoked_administrator_is_refused(first, &api, &agent);

    let release = programs::script(site.dir().join("release"), "", "exit 1");
    let printed = refusal(first, &command(&release, ""));
    assert_says(&printed, "leave out: it runs with --no-upgrade");
    assert_says(&printed, "Upgrade these by hand: first.");
    assert!(!programs::staging_dir(first).exists());
}

/// `port` has kubectl's flags for one port of the machine, and `token` is the join token.
fn only_an_administrator_is_answered(machine: &Machine, port: &str, token: &str) {
    let administrator = format!("{port} --kubeconfig {KUBECONFIG}");
    assert_says(&describe(machine, &administrator, ROUTE), r#"{"Ok":"#);

    for (caller, answer) in [
        ("--kubeconfig monitor", NEEDS_ADMINISTRATOR),
        ("--kubeconfig tenant", "Forbidden"),
        (&format!("--kubeconfig {NODE_KUBECONFIG}"), "Forbidden"),
        (&format!("--token {token}"), "You must be logged in"),
    ] {
        assert_says(
            &describe(machine, &format!("{port} {caller}"), ROUTE),
            answer,
        );
    }

    // The machine enforces its flag, whatever the command does.
    let answer = post(
        machine,
        &administrator,
        ROUTE,
        r#"{"upload": {"offset": 0}}"#,
    );
    assert_says(&answer, r#"{"Err":"it runs with --no-upgrade"}"#);
}

/// The agent cannot tell for whom an API server asks.
fn nobody_is_answered_through_the_node_proxy(machine: &Machine) {
    let proxy = "/api/v1/nodes/first/proxy";
    let health = machine.succeed(&format!(
        "kubectl --kubeconfig monitor get --raw {proxy}/healthz"
    ));
    assert_eq!(health, "ok");

    for kubeconfig in ["monitor", KUBECONFIG] {
        let flags = format!("--kubeconfig {kubeconfig}");
        let answer = describe(machine, &flags, &format!("{proxy}{ROUTE}"));
        assert_says(&answer, NEEDS_ADMINISTRATOR);
    }
}

/// `api` and `agent` have kubectl's flags for the two ports.
fn a_revoked_administrator_is_refused(machine: &Machine, api: &str, agent: &str) {
    let answer_at = |port: &str| describe(machine, &format!("{port} --kubeconfig former"), ROUTE);
    machine.succeed("kontiki kubeconfig --out former");
    assert_says(&answer_at(agent), r#"{"Ok":"#);

    machine.succeed("kontiki kubeconfig revoke --file former");

    for (port, expected) in [(api, "has been revoked"), (agent, "must be logged in")] {
        wait_for("the revocation", TIMEOUT, || {
            answer_at(port).contains(expected).then_some(())
        });
    }
}
