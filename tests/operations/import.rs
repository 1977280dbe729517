//! `kontiki import` and `kontiki backup export`, on what kubeadm would leave on a machine.
//! `cargo xtask kubeadm-test` runs real kubeadm.
//!
//! xtask: guard

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kontiki_schema::{Gvk, protobuf};
use serde_json::{Value, json};

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{text, wait_for};

const IMPORT: &str = "kontiki import old.db --kubernetes-dir kubernetes --config config.yaml --yes";
const ISSUER: &str = "https://issuer.example.com";
const KEY: [u8; 32] = [7; 32];

/// Creates the keys and certificates. The keys are RSA in PKCS #1, as kubeadm's are.
const PKI: &str = "
    mkdir -p kubernetes/pki kubernetes/manifests && cd kubernetes/pki
    for name in ca front-proxy-ca sa apiserver admin; do openssl genrsa -traditional -out $name.key 2048; done
    openssl rsa -in sa.key -pubout -out sa.pub
    for ca in ca front-proxy-ca; do openssl req -x509 -key $ca.key -subj /CN=$ca -out $ca.crt; done
    issue='openssl req -x509 -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE'
    $issue -key apiserver.key -subj /CN=kube-apiserver -addext subjectAltName=DNS:api.example.com -out apiserver.crt
    $issue -key admin.key -subj /O=system:masters/CN=old-admin -out admin.crt";

fn write(machine: &Machine, file: &str, contents: impl AsRef<[u8]>) {
    std::fs::write(machine.home().join(file), contents).unwrap();
}

fn write_manifests(machine: &Machine, version: &str, more_flags: &str) {
    let pki = "/etc/kubernetes/pki";
    let api_server = format!(
        "--advertise-address={} --allow-privileged=true --authorization-mode=Node,RBAC \
         --client-ca-file={pki}/ca.crt --tls-cert-file={pki}/apiserver.crt \
         --requestheader-client-ca-file={pki}/front-proxy-ca.crt --service-account-issuer={ISSUER} \
         --service-account-key-file={pki}/sa.pub --service-account-signing-key-file={pki}/sa.key \
         --encryption-provider-config=/etc/kubernetes/encryption.yaml \
         --service-cluster-ip-range=10.64.0.0/12 {more_flags}",
        machine.address
    );
    let manager = format!("--cluster-signing-key-file={pki}/ca.key");

    for (name, flags) in [
        ("kube-apiserver", api_server.as_str()),
        ("kube-controller-manager", &manager),
        ("kube-scheduler", ""),
    ] {
        let command: Vec<_> = flags.split_whitespace().collect();
        let container =
            json!({"name": name, "image": format!("{name}:{version}"), "command": command});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [container]}});
        write(
            machine,
            &format!("kubernetes/manifests/{name}.yaml"),
            pod.to_string(),
        );
    }
}

fn write_encryption(machine: &Machine, key: [u8; 32]) {
    let provider = json!({"aescbc": {"keys": [{"name": "old", "secret": STANDARD.encode(key)}]}});
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [provider]}],
    });
    write(
        machine,
        "kubernetes/encryption.yaml",
        configuration.to_string(),
    );
}

/// Returns a token as kube-controller-manager would put it into a Secret. OpenSSL signs it.
fn legacy_token(machine: &Machine) -> String {
    let claims = json!({
        "iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:default:robot",
        "kubernetes.io/serviceaccount/namespace": "default",
        "kubernetes.io/serviceaccount/secret.name": "robot",
        "kubernetes.io/serviceaccount/service-account.name": "robot",
        "kubernetes.io/serviceaccount/service-account.uid": "uid-of-ServiceAccount",
    });
    let parts = [json!({"alg": "RS256"}), claims];
    let message = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");

    let sign = format!("printf {message} | openssl dgst -sha256 -sign kubernetes/pki/sa.key");
    format!(
        "{message}.{}",
        URL_SAFE_NO_PAD.encode(machine.run(&sign).stdout)
    )
}

/// Leaves `kubernetes/` and `old.db`, and returns a token of the old cluster.
fn old_cluster(machine: &Machine) -> String {
    machine.succeed(&format!("set -e; {PKI}"));
    write_manifests(machine, "v1.34.1", "");
    write_encryption(machine, KEY);
    let token = legacy_token(machine);

    machine.spawn("store", "kontiki store --data-dir old");
    let is_ready = || machine.run("etcdctl get a").status.success().then_some(());
    wait_for("the store", TIMEOUT, is_ready);

    store_objects(machine, &token);
    machine.succeed("kontiki snapshot save old.db");
    machine.stop("store");
    token
}

/// Stores a Namespace, a ServiceAccount and the encrypted Secret of its `token`, as kube-apiserver
/// would.
fn store_objects(machine: &Machine, token: &str) {
    let encode = |kind: &str, mut object: Value| {
        object["metadata"]["uid"] = format!("uid-of-{kind}").into();
        write(
            machine,
            "object",
            protobuf::encode(&object, &Gvk::new("", "v1", kind)).unwrap(),
        );
    };
    let namespace = json!({"metadata": {"name": "default"}, "status": {"phase": "Active"}});
    encode("Namespace", namespace);
    machine.succeed("etcdctl put /registry/namespaces/default < object");

    let mut robot = json!({"metadata": {"name": "robot", "namespace": "default"}});
    encode("ServiceAccount", robot.clone());
    machine.succeed("etcdctl put /registry/serviceaccounts/default/robot < object");

    robot["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "robot"});
    robot["type"] = "kubernetes.io/service-account-token".into();
    robot["data"] = json!({"token": STANDARD.encode(token)});
    encode("Secret", robot);
    let iv = "iviviviviviviviv";
    machine.succeed(&format!(
        "{{ printf k8s:enc:aescbc:v1:old:{iv}; openssl enc -aes-256-cbc -K {} -iv {} < object; }} \
         | etcdctl put /registry/secrets/default/robot",
        "07".repeat(KEY.len()),
        "6976".repeat(iv.len() / 2)
    ));
}

#[test]
fn an_import_that_would_lose_something_is_refused_by_name_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    old_cluster(&machine);
    machine.succeed("cp -a kubernetes intact && cp old.db intact.db");

    let is_refused_for = |cause: &str| {
        let refused = machine.run(IMPORT);
        assert!(!refused.status.success(), "{refused:?}");
        assert!(text(&refused.stderr).contains(cause), "{refused:?}");
        machine.succeed("cp -a intact/. kubernetes && cp intact.db old.db");
    };

    machine.succeed("truncate --size -4096 old.db");
    is_refused_for("old.db is truncated");

    write_encryption(&machine, [8; 32]);
    is_refused_for("the encryption key \"old\" is wrong");

    for (key, cause) in [
        ("ca", "ca.key is not the key of"),
        ("sa", "sa.key is the wrong key"),
    ] {
        machine.succeed(&format!("cd kubernetes/pki && cp admin.key {key}.key"));
        is_refused_for(cause);
    }

    write_manifests(&machine, "v1.99.0", "");
    is_refused_for("Kubernetes 1.99, which is newer");

    write_manifests(
        &machine,
        "v1.34.1",
        "--service-cluster-ip-range=10.244.0.0/16",
    );
    is_refused_for("--pod-network and --service-network overlap");

    write_manifests(
        &machine,
        "v1.34.1",
        "--enable-admission-plugins=AlwaysPullImages",
    );
    let report = machine.succeed(&format!("{IMPORT} --dry-run --accept AlwaysPullImages"));
    is_refused_for("--accept AlwaysPullImages");

    assert!(report.contains("3 objects carry over"), "{report}");
    assert!(!machine.path("/var/lib/kontiki").exists());
    assert!(!machine.home().join("config.yaml").exists());
}

#[test]
fn the_data_of_a_dead_member_is_read_in_each_form() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    old_cluster(&machine);
    // A member's database is a snapshot without its checksum.
    machine.succeed(
        "set -e; mkdir -p etcd/member/snap; head -c -32 old.db >etcd/member/snap/db
        gzip -k old.db; gzip <etcd/member/snap/db >db.gz; tar -czf etcd.tgz etcd; tar -cf two.tar etcd old.db",
    );
    let dry_run = |source| format!("{} --dry-run", IMPORT.replace("old.db", source));

    for source in [
        "etcd/member/snap/db",
        "etcd",
        "db.gz",
        "etcd.tgz",
        "old.db.gz",
    ] {
        let report = machine.succeed(&dry_run(source));
        assert!(
            report.contains("3 objects carry over"),
            "{source}: {report}"
        );
        let is_warned = report.contains("It has no checksum");
        assert_eq!(is_warned, source != "old.db.gz", "{source}");
    }

    for (source, cause) in [
        ("two.tar", "several databases"),
        ("kubernetes", "has no member/snap/db"),
        ("kubernetes/pki/ca.crt", "neither a snapshot"),
    ] {
        let refusal = text(&machine.run(&dry_run(source)).stderr);
        assert!(refusal.contains(cause), "{source}: {refusal}");
    }
}

#[test]
fn what_the_controllers_would_delete_stops_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    old_cluster(&machine);
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "lost", "uid": "lost"});
    let metadata =
        json!({"name": "c", "namespace": "default", "uid": "c", "ownerReferences": [owner]});
    let dependent = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});

    machine.spawn("store", "kontiki store --data-dir old");
    let put = format!("etcdctl put /registry/configmaps/default/c '{dependent}'");
    wait_for("the store", TIMEOUT, || {
        machine.run(&put).status.success().then_some(())
    });
    machine.succeed("rm old.db; kontiki snapshot save old.db");
    machine.stop("store");

    let refused = machine.run(IMPORT);
    let named = "deletions: the server would delete ConfigMap default/c.";
    assert!(text(&refused.stdout).contains(named), "{refused:?}");
    assert!(!machine.path("/var/lib/kontiki").exists());
    machine.succeed(&format!("{IMPORT} --accept deletions"));
}

#[test]
fn the_credentials_and_objects_of_a_cluster_outlast_its_way_in_and_out() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    let token = old_cluster(&machine);

    let kubectl = format!(
        "kubectl --server https://{}:6443 --tls-server-name api.example.com \
         --certificate-authority kubernetes/pki/ca.crt",
        machine.address
    );
    let admin = format!(
        "{kubectl} --client-certificate kubernetes/pki/admin.crt --client-key kubernetes/pki/admin.key"
    );
    let user_of = |token: &str| {
        let ask = "auth whoami -o jsonpath={.status.userInfo.username}";
        text(
            &machine
                .run(&format!("{kubectl} --token {token} {ask}"))
                .stdout,
        )
    };
    let import_and_check = |name: &str| {
        machine.succeed(IMPORT);
        machine.spawn(name, "kontiki server --config config.yaml");
        let ask = format!("{admin} get --raw /readyz");
        wait_for("the server", TIMEOUT, || {
            machine.run(&ask).status.success().then_some(())
        });

        let uid = machine.succeed(&format!(
            "{admin} get secret robot -o jsonpath={{.metadata.uid}}"
        ));
        assert_eq!(uid, "uid-of-Secret");
        assert_eq!(user_of(&token), "system:serviceaccount:default:robot");
    };
    import_and_check("first");

    let minted = machine.succeed(&format!("{admin} create token robot"));
    let claims = kontiki_encodings::jwt::unverified_claims(minted.trim()).unwrap();
    assert_eq!(claims["iss"], ISSUER);
    assert_eq!(claims["aud"], json!([ISSUER]));

    let trusted = machine.kubectl(
        "-n kube-system get configmap extension-apiserver-authentication \
         -o jsonpath={.data.requestheader-client-ca-file}",
    );
    let front_proxy = machine.succeed("cat kubernetes/pki/front-proxy-ca.crt");
    assert_eq!(trusted.trim(), front_proxy.trim());

    machine.succeed("kontiki backup save own.backup");
    machine.stop("first");
    let flags = machine.succeed("kontiki backup export own.backup --out out");
    assert!(
        flags.contains(&format!("--service-account-issuer={ISSUER}")),
        "{flags}"
    );
    let snapshot = std::fs::read(machine.home().join("out/snapshot.db")).unwrap();
    let snapshot = String::from_utf8_lossy(&snapshot);
    assert!(!snapshot.contains("PRIVATE KEY") && !snapshot.contains(&STANDARD.encode(&token)));

    machine.succeed("cp -r out/pki out/encryption.yaml kubernetes && cp out/snapshot.db old.db");
    machine.succeed("rm config.yaml");
    import_and_check("second");
    assert_eq!(
        user_of(minted.trim()),
        "system:serviceaccount:default:robot"
    );

    machine.kubectl("delete secret robot");
    wait_for("the end of the token", TIMEOUT, || {
        user_of(&token).is_empty().then_some(())
    });
}
