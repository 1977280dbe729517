//! What the fields of a pod do to its files, users and names, and what the node reports about it.

use serde_json::{Value, json};

use super::{AGENT, await_log, pod, start_cluster};
use crate::support::await_eq;
use crate::support::machines::{Machine, Network};

/// On some machines, `/etc/resolv.conf` already is a link to the stub.
const SYSTEMD_RESOLVED: &str = "mkdir -p /run/systemd/resolve && cd /run/systemd/resolve \
    && echo nameserver 127.0.0.53 > stub-resolv.conf && echo nameserver 192.0.2.53 > resolv.conf \
    && mount --bind stub-resolv.conf /etc/resolv.conf";

#[test]
fn pods_get_the_files_users_and_names_that_they_ask_for() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = Machine::boot(&mut network, dir.path(), "node");
    node.succeed(SYSTEMD_RESOLVED);
    let node = start_cluster(node, dir.path(), "");
    let working = [files(), variables(), confined(), names(), own_resolver()];
    let pods = working
        .iter()
        .map(|(pod, _)| pod.clone())
        .chain([own_users(), hoarder()])
        .chain(refused());
    apply_all(&node, settings("old").into_iter().chain(pods));
    for (pod, log) in working {
        await_log(&node, pod["metadata"]["name"].as_str().unwrap(), log);
    }
    user_namespaces_work_if_the_node_says_so(&node);
    refused_pods_say_why(&node);
    volumes_follow_their_objects(&node);
    certificates_are_projected(&node);
    usage_is_reported(&node);
    let ending = || node.kubectl("get pod hoarder -o jsonpath={.status.reason},{.status.message}");
    await_eq(
        ending,
        "Evicted,Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ",
    );
    a_lack_of_disk_and_pids_evicts_pods(&node);
}

/// The test is the signer, and answers with the cluster's CA certificate.
fn certificates_are_projected(node: &Machine) {
    let authority = node.kubectl("get configmap kube-root-ca.crt -o 'jsonpath={.data.ca\\.crt}'");
    let bundle = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle", "metadata": {"name": "roots"},
        "spec": {"trustBundle": authority},
    });
    let own = json!({"signerName": "example.com/pods", "keyType": "ED25519", "keyPath": "key", "certificateChainPath": "chain", "user": 7});
    let sources = json!([{"clusterTrustBundle": {"name": "roots", "path": "roots"}}, {"podCertificate": own}]);
    let spec = json!({"volumes": [{"name": "v", "projected": {"sources": sources}}]});
    let script = "cd /v; cmp roots chain && stat -Lc %u,%a key && head -1 key && cat roots";
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    apply_all(
        node,
        [bundle, pod_with("certified", script, &spec, &mounts)],
    );
    let requests = "get podcertificaterequests --field-selector spec.podName=certified -o name";
    await_eq(|| node.kubectl(&format!("{requests} | wc -l")), "1\n");
    let later = "2100-01-01T00:00:00Z";
    let issued = json!({"type": "Issued", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": later});
    let patch = json!({"status": {"conditions": [issued], "certificateChain": authority, "beginRefreshAt": later}});
    node.kubectl(&format!(
        "patch {} --subresource status --type merge -p '{patch}'",
        node.kubectl(requests).trim()
    ));
    await_log(
        node,
        "certified",
        &format!("7,600\n-----BEGIN PRIVATE KEY-----\n{authority}"),
    );
}

fn apply_all(node: &Machine, objects: impl IntoIterator<Item = Value>) {
    node.apply(
        &json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(objects)}).to_string(),
    );
}

fn settings(word: &str) -> [Value; 2] {
    let metadata = json!({"name": "settings"});
    [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"word": format!("{word} map")}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"word": format!("{word} secret")}}),
    ]
}

/// A pod that runs `script` and stays, with further fields of its spec and its container.
fn pod_with(name: &str, script: &str, spec: &Value, container: &Value) -> Value {
    let mut pod = pod(name, &format!("{script}; exec sleep 1000"));
    for (pointer, fields) in [("/spec", spec), ("/spec/containers/0", container)] {
        pod.pointer_mut(pointer)
            .unwrap()
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
    }
    pod
}

fn files() -> (Value, &'static str) {
    let fields = json!([
        {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}},
        {"path": "word", "fieldRef": {"fieldPath": "metadata.annotations['word']"}},
        {"path": "limit", "resourceFieldRef": {"containerName": "c", "resource": "limits.memory", "divisor": "1Mi"}},
    ]);
    let spec = json!({"volumes": [
        {"name": "map", "configMap": {"name": "settings", "defaultMode": 0o440}},
        {"name": "secret", "secret": {"secretName": "settings", "items": [{"key": "word", "path": "word", "mode": 0o400}]}},
        {"name": "own", "downwardAPI": {"items": fields}},
        {"name": "disk", "emptyDir": {}},
    ]});
    let whole = ["map", "secret", "own", "disk"]
        .map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let parts = [
        json!({"name": "disk", "mountPath": "/part", "subPathExpr": "logs/$(POD)"}),
        json!({"name": "map", "mountPath": "/fixed", "subPath": "word"}),
    ];
    let container = json!({
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "resources": {"limits": {"memory": "64Mi"}},
        "volumeMounts": ([&whole[..], &parts[..]].concat()),
    });
    let script = "stat -Lc %a /map/word /secret/word /own/name | xargs; grep -h . /map/word /secret/word /own/name /own/limit; \
        touch /part/x; find /disk -type f; touch /map/x 2>&1";
    let log = "440 400 644\nold map\nold secret\nfiles\n64\n/disk/logs/files/x\ntouch: /map/x: Read-only file system\n";
    (pod_with("files", script, &spec, &container), log)
}

fn variables() -> (Value, &'static str) {
    let container = json!({
        "envFrom": [{"configMapRef": {"name": "settings"}}, {"prefix": "secret_", "secretRef": {"name": "settings"}}],
        "env": [{"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "requests.cpu", "divisor": "1m"}}}],
        "resources": {"requests": {"cpu": "25m"}},
    });
    (
        pod_with(
            "variables",
            "echo $word, $secret_word, $CPU",
            &json!({}),
            &container,
        ),
        "old map, old secret, 25\n",
    )
}

fn confined() -> (Value, &'static str) {
    let spec = json!({
        "securityContext": {"runAsNonRoot": true, "runAsUser": 7, "runAsGroup": 8, "supplementalGroups": [9], "fsGroup": 10},
        "volumes": [{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}],
    });
    let container = json!({
        "securityContext": {"readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false},
        "resources": {"limits": {"memory": "64Mi"}},
        "volumeMounts": [{"name": "disk", "mountPath": "/disk"}, {"name": "memory", "mountPath": "/memory"}],
    });
    let script = "id -u; id -g; grep -E '^(Groups|NoNewPrivs)' /proc/1/status | xargs; touch /x /disk/x /memory/x 2>&1; \
        stat -c %g /disk/x /memory/x; grep ' /memory ' /proc/mounts | grep -o 'size=[0-9]*k'";
    let log = "7\n8\nGroups: 8 9 10 NoNewPrivs: 1\ntouch: /x: Read-only file system\n10\n10\nsize=65536k\n";
    (pod_with("confined", script, &spec, &container), log)
}

fn names() -> (Value, &'static str) {
    let spec = json!({
        "hostname": "a", "subdomain": "b", "setHostnameAsFQDN": true, "dnsPolicy": "Default",
        "hostAliases": [{"ip": "192.0.2.9", "hostnames": ["one", "two"]}],
    });
    let log = "a.b.default.svc.cluster.local\n192.0.2.9\tone\ttwo\nnameserver 192.0.2.53\n";
    (
        pod_with(
            "names",
            "hostname; tail -1 /etc/hosts; cat /etc/resolv.conf",
            &spec,
            &json!({}),
        ),
        log,
    )
}

fn own_resolver() -> (Value, &'static str) {
    let resolver = json!({"nameservers": ["192.0.2.7"], "searches": ["example.org"], "options": [{"name": "ndots", "value": "2"}]});
    let spec = json!({"dnsPolicy": "None", "dnsConfig": resolver});
    let log = "search example.org\nnameserver 192.0.2.7\noptions ndots:2\n";
    (
        pod_with("own-resolver", "cat /etc/resolv.conf", &spec, &json!({})),
        log,
    )
}

fn own_users() -> Value {
    let spec = json!({
        "hostUsers": false, "securityContext": {"fsGroup": 10},
        "volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}],
    });
    let script = "read inside outside count < /proc/self/uid_map; [ $outside -gt 0 ] && echo $inside $count; \
        touch /v/x; stat -c %u:%g /v/x";
    pod_with(
        "own-users",
        script,
        &spec,
        &json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
    )
}

fn hoarder() -> Value {
    let spec = json!({"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}]});
    let container = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    pod_with(
        "hoarder",
        "head -c 2000000 /dev/urandom > /v/x",
        &spec,
        &container,
    )
}

fn refused() -> [Value; 3] {
    let empty_variable = json!({
        "env": [{"name": "EMPTY"}],
        "volumeMounts": [{"name": "v", "mountPath": "/v", "subPathExpr": "$(EMPTY)"}],
    });
    let file = json!({"volumes": [{"name": "v", "hostPath": {"path": "/etc/passwd", "type": "Directory"}}]});
    [
        pod_with(
            "no-value",
            "true",
            &json!({"volumes": [{"name": "v"}]}),
            &empty_variable,
        ),
        pod_with(
            "root",
            "true",
            &json!({"securityContext": {"runAsNonRoot": true}}),
            &json!({}),
        ),
        pod_with(
            "wrong-type",
            "true",
            &file,
            &json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
        ),
    ]
}

fn user_namespaces_work_if_the_node_says_so(node: &Machine) {
    let features =
        node.kubectl("get node node -o 'jsonpath={.status.runtimeHandlers[0].features}'");
    let features: Value = serde_json::from_str(&features).unwrap();
    assert_eq!(features["recursiveReadOnlyMounts"], true);
    if features["userNamespaces"].as_bool().unwrap() {
        await_log(node, "own-users", "0 65536\n0:10\n");
    } else {
        await_event(node, "hostUsers: false needs user namespaces");
    }
}

fn refused_pods_say_why(node: &Machine) {
    let waiting = "jsonpath={range .items[*]}{..waiting.reason} {..waiting.message}{\"\\n\"}{end}";
    await_eq(
        || {
            node.kubectl(&format!(
                "get pod no-value root wrong-type -o '{waiting}' | sed 's/ (pod.*//'"
            ))
        },
        "CreateContainerConfigError missing value for EMPTY\n\
         CreateContainerConfigError container has runAsNonRoot and image will run as root\n\
         ContainerCreating \n",
    );
    await_event(
        node,
        "hostPath type check failed: /etc/passwd is not a directory",
    );
}

#[track_caller]
fn await_event(node: &Machine, text: &str) {
    await_eq(
        || node.kubectl(&format!("get events | grep -o '{text}' | uniq")),
        &format!("{text}\n"),
    );
}

fn volumes_follow_their_objects(node: &Machine) {
    apply_all(node, settings("new"));
    node.kubectl("annotate pod files word=annotated");
    await_eq(
        || node.kubectl("exec files -- grep -h . /map/word /secret/word /own/word /fixed"),
        "new map\nnew secret\nannotated\nold map\n",
    );
}

fn usage_is_reported(node: &Machine) {
    let top = |what: &str| {
        node.kubectl(&format!(
            "top {what} --no-headers 2>&1 | sed -E 's/[0-9]+/N/g; s/ +/ /g; s/ $//'"
        ))
    };
    await_eq(|| top("pod files"), "files Nm NMi\n");
    await_eq(|| top("node"), "node Nm N% NMi N%\n");
    let get = |path: &str| node.kubectl(&format!("get --raw /api/v1/nodes/node/proxy{path}"));
    let metrics = get("/metrics/resource");
    for series in [
        "node_cpu_usage_seconds_total ",
        "pod_memory_working_set_bytes{namespace=\"default\",pod=\"files\"} ",
        "container_cpu_usage_seconds_total{container=\"c\",namespace=\"default\",pod=\"files\"} ",
    ] {
        let value = metrics.lines().find_map(|line| {
            line.strip_prefix(series)?
                .split(' ')
                .next()?
                .parse::<f64>()
                .ok()
        });
        assert!(value > Some(0.0), "{series} in {metrics}");
    }
    let summary: Value = serde_json::from_str(&get("/stats/summary")).unwrap();
    let files = summary["pods"]
        .as_array()
        .unwrap()
        .iter()
        .find(|pod| pod["podRef"]["name"] == "files")
        .unwrap();
    let working_set = |of: &Value| of["memory"]["workingSetBytes"].as_u64().unwrap();
    assert!(
        (1..64 << 20).contains(&working_set(&files["containers"][0])),
        "{files}"
    );
    assert!(
        working_set(&summary["node"]) > working_set(files),
        "{summary}"
    );
}

fn a_lack_of_disk_and_pids_evicts_pods(node: &Machine) {
    node.stop("agent");
    node.spawn_agent_with_thresholds(
        AGENT,
        "--eviction-hard 'nodefs.available<1Ei,pid.available<1G'",
    );
    let conditions = || {
        node.kubectl(
            r#"get node node -o 'jsonpath={.status.conditions[?(@.status=="True")].type}'"#,
        )
    };
    await_eq(conditions, "DiskPressure PIDPressure Ready");
    let reasons = || {
        node.kubectl("get pods -o jsonpath={.items[*].status.message} | grep -o 'low on resource: [a-z-]*' | uniq")
    };
    await_eq(reasons, "low on resource: ephemeral-storage\n");
}
