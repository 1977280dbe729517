//! The configuration files that a server shares with Kubernetes: audit policy, webhooks, admission
//! settings and scheduler profiles.
//!
//! xtask: slow, guard

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::thread::JoinHandle;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, Kubectl, wait_for};
use serde_json::{Value, json};

/// Starts a server with `flag` set to a file with this content.
fn server(flag: &str, content: &str, more_flags: &[&str]) -> Dev {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    Dev::start_by(
        Command::new(KONTIKI),
        1,
        0,
        &[&[flag, file.path().to_str().unwrap()], more_flags].concat(),
    )
}

const AUDIT_POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- {level: Metadata, users: [kubernetes-admin], resources: [{resources: [secrets]}]}
- {level: RequestResponse, users: [kubernetes-admin], resources: [{resources: [pods]}]}
";

#[test]
fn the_audit_log_records_what_its_policy_selects() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut dev = server(
        "--audit-policy-file",
        AUDIT_POLICY,
        &["--audit-log-path", log.to_str().unwrap()],
    );
    let kubectl = dev.kubectl();
    let event = |verb: &str, resource: &str, stage: &str| {
        wait_for(&format!("the event for {verb} {resource}"), TIMEOUT, || {
            let lines = fs::read_to_string(&log).unwrap();
            let mut events = lines
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            events.find(|e| {
                e["verb"] == verb && e["objectRef"]["resource"] == resource && e["stage"] == stage
            })
        })
    };
    kubectl.run(&[
        "label",
        "namespace",
        "default",
        "pod-security.kubernetes.io/audit=restricted",
    ]);
    kubectl.run(&[
        "create",
        "secret",
        "generic",
        "password",
        "--from-literal=value=hunter2",
    ]);
    let secret = event("create", "secrets", "ResponseComplete");
    assert_eq!(secret["objectRef"]["name"], "password");
    assert_eq!(
        (&secret["responseStatus"]["code"], &secret["sourceIPs"]),
        (&json!(201), &json!(["127.0.0.1"]))
    );
    assert!(
        secret["requestObject"].is_null() && secret["responseObject"].is_null(),
        "{secret}"
    );

    let error = kubectl.refused(&["delete", "secret", "password", "--as=eve"]);
    assert!(error.contains("(Forbidden)"), "{error}");
    let denied = event("delete", "secrets", "ResponseComplete");
    assert_eq!(denied["impersonatedUser"]["username"], "eve");
    assert_eq!(
        denied["annotations"]["authorization.k8s.io/decision"],
        "forbid"
    );

    kubectl.run(&["run", "web", "--image=busybox"]);
    let pod = event("create", "pods", "ResponseComplete");
    assert_eq!(
        pod["requestObject"]["spec"]["containers"][0]["image"],
        "busybox"
    );
    assert_eq!(
        pod["responseObject"]["metadata"]["uid"],
        kubectl.field("pod/web", ".metadata.uid")
    );
    assert!(
        pod["responseObject"]["metadata"]["managedFields"].is_null(),
        "{pod}"
    );
    assert!(
        pod["annotations"]["pod-security.kubernetes.io/audit-violations"].is_string(),
        "{pod}"
    );

    kubectl.run(&["get", "--raw=/api/v1/pods?watch=1&timeoutSeconds=1"]);
    let [started, complete] =
        ["ResponseStarted", "ResponseComplete"].map(|stage| event("watch", "pods", stage));
    assert_eq!(started["auditID"], complete["auditID"]);
    let all = fs::read_to_string(&log).unwrap();
    assert!(
        !all.contains(r#""RequestReceived""#) && !all.contains(r#""resource":"namespaces""#),
        "{all}"
    );
    assert_eq!(log.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    dev.stop();
}

const AUTHORIZERS: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- {type: Node, name: node}
- type: Webhook
  name: guard
  webhook:
    timeout: 30s
    subjectAccessReviewVersion: v1
    failurePolicy: Deny
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: KUBECONFIG}
    matchConditions:
    - expression: request.user == 'ann' && has(request.resourceAttributes)
- {type: RBAC, name: rbac}
";

#[test]
fn webhooks_authenticate_and_authorize_under_default_pod_security() {
    let (tokens, authenticator) = webhook(3, authenticate);
    let admission = tempfile::NamedTempFile::new().unwrap();
    fs::write(&admission, ADMISSION).unwrap();
    let [tokens, admission] = [&tokens, &admission].map(|file| file.path().to_str().unwrap());
    let flags = [
        "--authentication-token-webhook-config-file",
        tokens,
        "--admission-control-config-file",
        admission,
    ];
    let (kubeconfig, webhook) = webhook(3, |spec| {
        let resource = &spec["resourceAttributes"]["resource"];
        json!({"allowed": resource == "nodes", "denied": resource == "secrets", "reason": "not on Fridays"})
    });
    let authorizers = AUTHORIZERS.replace("KUBECONFIG", kubeconfig.path().to_str().unwrap());
    let mut dev = server("--authorization-config", &authorizers, &flags);
    an_authorization_webhook_allows_denies_or_leaves_it_to_rbac(&dev.kubectl(), webhook);
    a_user_of_the_authentication_webhook_is_exempt_from_pod_security(&dev.kubectl(), authenticator);
    dev.stop();
}

fn an_authorization_webhook_allows_denies_or_leaves_it_to_rbac(
    kubectl: &Kubectl,
    webhook: JoinHandle<()>,
) {
    kubectl.run(&[
        "create",
        "role",
        "reader",
        "--verb=get,list",
        "--resource=secrets,pods,namespaces",
    ]);
    kubectl.run(&[
        "create",
        "rolebinding",
        "ann",
        "--role=reader",
        "--user=ann",
    ]);

    kubectl.run(&["get", "nodes", "--as=ann", "-o", "name"]);
    assert!(
        kubectl
            .refused(&["get", "secrets", "--as=ann"])
            .contains("not on Fridays")
    );
    kubectl.run(&["get", "namespace", "default", "--as=ann"]);
    webhook.join().unwrap();
    // The webhook is gone. Cached verdicts still hold, and other requests fail closed.
    kubectl.run(&["get", "nodes", "--as=ann", "-o", "name"]);
    assert!(
        kubectl
            .refused(&["get", "pods", "--as=ann"])
            .contains("authorization webhook \"guard\" failed")
    );
}

/// A webhook that ends after `count` reviews, and its kubeconfig. `status` answers the spec of a
/// review.
fn webhook(count: usize, status: fn(&Value) -> Value) -> (tempfile::NamedTempFile, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    let cluster = json!({"server": format!("http://{}/review", listener.local_addr().unwrap())});
    let config = json!({
        "clusters": [{"name": "c", "cluster": cluster}],
        "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "current-context": "c",
    });
    fs::write(&kubeconfig, config.to_string()).unwrap();
    (
        kubeconfig,
        std::thread::spawn(move || (0..count).for_each(|_| answer_review(&listener, status))),
    )
}

fn answer_review(listener: &TcpListener, status: fn(&Value) -> Value) {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let head: Vec<String> = (&mut stream)
        .lines()
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    assert_eq!(head[0], "POST /review HTTP/1.1");
    let review: Value = serde_json::Deserializer::from_reader(&mut stream)
        .into_iter()
        .next()
        .unwrap()
        .unwrap();
    let answer = json!({"status": status(&review["spec"])});
    write!(
        stream.get_mut(),
        "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{answer}"
    )
    .unwrap();
}

const ADMISSION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: restricted}
    exemptions: {usernames: [ada]}
";

fn authenticate(spec: &Value) -> Value {
    let user = json!({"username": "ada", "groups": ["system:masters"]});
    json!({"authenticated": spec["token"] == "of-ada", "user": user, "audiences": spec["audiences"]})
}

fn a_user_of_the_authentication_webhook_is_exempt_from_pod_security(
    kubectl: &Kubectl,
    webhook: JoinHandle<()>,
) {
    // A user that the kubeconfig has no certificate for.
    kubectl.run(&["config", "set-credentials", "bearer"]);
    let run = [
        "run",
        "web",
        "--image=busybox",
        "--user=bearer",
        "--token=of-ada",
    ];
    assert!(
        kubectl
            .refused(&run[..3])
            .contains("violates PodSecurity \"restricted:latest\"")
    );
    kubectl.run(&run);
    let is_refused = |token| {
        kubectl
            .refused(&["get", "--raw=/api", run[3], token])
            .contains("must be logged in")
    };
    assert!(is_refused("--token=of-eve"));
    let spec = json!({"token": "of-ada", "audiences": ["vault"]});
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
    let review = kubectl.manifest(&review.to_string());
    let fields = "jsonpath={.status.user.username} {.status.audiences[*]}";
    assert_eq!(
        kubectl
            .run(&[
                "create",
                "-f",
                review.path().to_str().unwrap(),
                "-o",
                fields
            ])
            .trim(),
        "ada vault"
    );

    webhook.join().unwrap();
    // The webhook is gone. Only its users without a cached verdict are locked out.
    assert!(is_refused("--token=another"));
    kubectl.run(&["create", "serviceaccount", "robot"]);
    for token in ["of-ada", kubectl.run(&["create", "token", "robot"]).trim()] {
        kubectl.run(&["get", "--raw=/api", run[3], "--token", token]);
    }
}

const PROFILES: &str = "
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- schedulerName: pack
  pluginConfig:
  - {name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}
";

#[test]
fn pods_are_scheduled_by_their_profile() {
    let mut dev = server("--scheduler-config", PROFILES, &[]);
    let kubectl = dev.kubectl();
    for (name, size) in [("small", 1), ("large", 16)] {
        let status = json!({"allocatable": {"cpu": size.to_string(), "memory": format!("{}Gi", 2 * size), "pods": "9"}});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status});
        kubectl.file("create", &node.to_string());
    }
    for (scheduler, node) in [("pack", "small"), ("default-scheduler", "large")] {
        // The nodes have no agents, so they are tainted.
        let overrides =
            json!({"spec": {"schedulerName": scheduler, "tolerations": [{"operator": "Exists"}]}});
        kubectl.run(&[
            "run",
            scheduler,
            "--image=busybox",
            "--overrides",
            &overrides.to_string(),
        ]);
        kubectl.await_field(&format!("pod/{scheduler}"), ".spec.nodeName", node);
    }
    dev.stop();
}
