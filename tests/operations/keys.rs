//! Encryption of Secrets and the rotation of keys: `docs/guide/keys.md`.

use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{refusal, text, wait_for};

const PKI: &str = "/var/lib/kontiki/server/pki";
const ETCDCTL: &str = ". /var/lib/kontiki/server/etcdctl.env && etcdctl";
const TOKEN_SECRET: &str = "---
{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
  metadata: {name: token, annotations: {kubernetes.io/service-account.name: default}}}";

/// Repeats kubectl until it prints `expected`, as a result or as an error.
fn await_kubectl(server: &Machine, words: &str, expected: &str) {
    let line = format!("KUBECONFIG={KUBECONFIG} kubectl --request-timeout 5s {words} 2>&1");
    wait_for(&line, TIMEOUT, || {
        text(&server.run(&line).stdout)
            .contains(expected)
            .then_some(())
    });
}

fn await_secret(server: &Machine, name: &str, expected: &str) {
    await_kubectl(
        server,
        &format!("get secret {name} -o 'go-template={{{{base64decode .data.word}}}}'"),
        expected,
    );
}

fn key_of(server: &Machine, secret: &str) -> String {
    let stored = server.succeed(&format!(
        "{ETCDCTL} get --print-value-only /registry/secrets/default/{secret}"
    ));
    let rest = stored
        .strip_prefix("k8s:enc:aesgcm:v1:")
        .expect("an encrypted value");
    rest.split(':').next().unwrap().to_owned()
}

fn token(server: &Machine) -> String {
    server.kubectl("get secret token -o 'go-template={{base64decode .data.token}}'")
}

fn accepts(server: &Machine, token: &str) -> bool {
    let flags = "--kubeconfig /dev/null --server https://127.0.0.1:6443 --certificate-authority /var/lib/old/ca.crt";
    server
        .run(&format!("kubectl {flags} --token {token} get --raw /api"))
        .status
        .success()
}

#[test]
fn all_keys_are_rotated_across_restarts_and_a_lost_one_can_be_put_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let servers = &["first", "second"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let [first, second] = servers;
    let joining = first.create_cluster("");
    first.spawn_agent(&joining[1]);
    first.await_node("first");
    first.kubectl("create secret generic old --from-literal word=horse");
    first.apply(TOKEN_SECRET);
    await_kubectl(first, "get secret token -o jsonpath={.data}", "\"token\"");
    let (old_key, old_token) = (key_of(first, "old"), token(first));
    first.succeed(&format!(
        "cp -r {PKI} /var/lib/old && cp {KUBECONFIG} /var/lib/old"
    ));
    assert!(accepts(first, &old_token));

    // A stopped node holds the rotation of the CA. Meanwhile a server joins, and the command and
    // its server are killed.
    first.stop("agent");
    first.spawn("rotate", "kontiki rotate --yes");
    wait_for("the node to be named", TIMEOUT, || {
        first
            .printed("rotate")
            .contains("for node first")
            .then_some(())
    });
    second.spawn("server", &joining[0]);
    await_secret(second, "old", "horse");
    first.kill("rotate");
    first.kill("server");
    first.spawn("server", "kontiki server");
    await_secret(first, "old", "horse");
    second.spawn("rotate", "kontiki rotate");
    wait_for("the command to resume", TIMEOUT, || {
        second.printed("rotate").contains("Following").then_some(())
    });
    first.spawn_agent(&joining[1]);
    wait_for("the rotation to end", 2 * TIMEOUT, || {
        second.printed("rotate").contains("Done").then_some(())
    });

    assert!(!accepts(first, &old_token) && accepts(first, &token(first)));
    assert!(
        !first
            .run("kubectl --kubeconfig /var/lib/old/admin.kubeconfig get --raw /api </dev/null")
            .status
            .success()
    );
    let old_client = "ETCDCTL_CERT=/var/lib/old/store-client.pem ETCDCTL_KEY=/var/lib/old/store-client.pem etcdctl";
    let stranger = format!(
        "{} --command-timeout 1s get a",
        ETCDCTL.replace("&& etcdctl", &format!("&& {old_client}"))
    );
    let error = refusal(&mut first.command(&stranger));
    assert!(error.contains("context deadline exceeded"), "{error}");
    assert_ne!(key_of(second, "old"), old_key);
    assert!(
        !first
            .run(&format!("grep -r {old_key} {PKI}"))
            .status
            .success()
    );
    await_kubectl(second, "get --raw /api/v1/nodes/first/proxy/healthz", "ok");
    // Its flags still have the token with the old CA.
    first.stop("agent");
    first.spawn_agent(&joining[1]);
    await_kubectl(second, "get --raw /api/v1/nodes/first/proxy/healthz", "ok");
    first.stop("agent");

    // Now with two servers, so the keys have to travel.
    first.succeed("kontiki rotate --yes store-ca encryption-key");
    outlive_token_key(first);
    lose_and_put_back(servers);
}

/// A pod keeps old token keys valid, across further rotations, until their time is over.
fn outlive_token_key(server: &Machine) {
    server.kubectl(r#"run holder --image none --overrides '{"spec": {"nodeName": "first"}}'"#);
    let held = token(server);
    for _ in 0..2 {
        assert!(
            server
                .succeed("kontiki rotate --yes token-key")
                .contains("Old tokens stay valid")
        );
    }
    assert!(accepts(server, &held));
    server.succeed(&format!("{ETCDCTL} put /kontiki/rotation/token-key-end 1"));
    wait_for("the old key to be retired", TIMEOUT, || {
        (!accepts(server, &held)).then_some(())
    });
    assert!(accepts(server, &token(server)));
}

fn lose_and_put_back([first, second]: &[Machine; 2]) {
    let lost = key_of(second, "old");
    for server in [first, second] {
        server.kill("server");
        server.succeed(&format!("mv {PKI}/encryption*.yaml /var/lib/"));
    }
    for server in [first, second] {
        server.spawn("server", "kontiki server");
    }
    let error = format!("key \"{lost}\" is missing from {PKI}/encryption.yaml");
    await_secret(first, "old", &error);
    await_kubectl(
        first,
        "get --raw '/api/v1/namespaces/default/secrets/old?resourceVersion=0'",
        &error,
    );
    // A repeated attempt may find that it exists.
    await_kubectl(
        first,
        "create secret generic new --from-literal word=staple",
        "new",
    );
    assert_ne!(key_of(first, "new"), lost);
    assert_eq!(
        first
            .logged("server")
            .matches("cannot read some stored objects")
            .count(),
        1
    );

    first.succeed(&format!("cp /var/lib/encryption.yaml {PKI}"));
    for server in [first, second] {
        await_kubectl(server, "get secrets --no-headers -o name", "secret/old");
        await_secret(server, "old", "horse");
        await_secret(server, "new", "staple");
    }
    let version = || first.kubectl("get secret new -o jsonpath={.metadata.resourceVersion}");
    let before = version();
    first.kubectl("patch secret new --patch '{\"stringData\": {\"word\": \"staple\"}}'");
    assert_eq!(version(), before);
}
