//! The paths and bytes that reach a container from its spec.

use std::sync::Arc;

use kontiki_node_agent::pod::driver::worker::Message;
use serde_json::json;

use crate::run;
use crate::support::{on_a_node, wait_until};

#[test]
fn volumes_below_a_config_map_stay_mounted_when_it_changes() {
    on_a_node(|node| async move {
        let show = "echo $(cat /app/tls/keys/password /app/one /app/shape /app/memory /part/inner/password)";
        let script = format!("{show}; until grep -q red /app/color; do sleep 0.02; done; {show}");
        let mount = |name: &str, path: &str, sub_path: &str| json!({"name": name, "mountPath": path, "subPath": sub_path});
        let spec = json!({
            "restartPolicy": "Never", "securityContext": {"runAsUser": 33},
            "volumes": [
                {"name": "settings", "configMap": {"name": "settings"}}, {"name": "keys", "secret": {"secretName": "keys"}},
                {"name": "part", "secret": {"secretName": "keys", "items": [{"key": "password", "path": "d/password"}]}},
                {"name": "memory", "emptyDir": {"medium": "Memory"}}],
            "initContainers": [{"name": "i", "image": "busybox:1", "command": ["sh", "-c", "echo -n + > /m/file"],
                                "volumeMounts": [mount("memory", "/m", "")]}],
            "containers": [{"name": "c", "image": "busybox:1", "command": ["sh", "-c", script], "volumeMounts": [
                mount("keys", "/app/tls/keys", ""), mount("settings", "/app", ""), mount("keys", "/app/one", "password"),
                mount("keys", "/app/shape", "password"), mount("memory", "/app/memory", "file"),
                mount("part", "/part", "d"), mount("keys", "/part/inner", "")]}],
        });
        let run = run(node, spec);
        wait_until("the first line", || !run.log("c").is_empty()).await;
        *run.api.color.lock() = Some("red");

        // A new label refreshes the volumes at once.
        let mut pod = (*run.pod).clone();
        pod.metadata.labels = Some([("new".to_owned(), "label".to_owned())].into());
        run.inbox.send(Message::Pod(Arc::new(pod))).await.unwrap();
        run.until_phase("Succeeded").await;
        assert_eq!(run.log("c"), "sesamesesamesesame+sesame\n".repeat(2));
    });
}

#[test]
fn paths_may_be_relative_missing_or_dangling() {
    on_a_node(|node| async move {
        let link = |name: &str, target| {
            std::os::unix::fs::symlink(target, node.directory.join("rootfs").join(name))
        };
        link("etc/hostname", "../run/names/hostname").unwrap();
        link("state", "/var/state").unwrap();
        let host_path = node.directory.join("not/yet");
        let script = "pwd; cat /run/names/hostname /var/state/keys/password; touch /srv/cache/made; echo bye > /end";
        let spec = json!({
            "restartPolicy": "Never",
            "volumes": [{"name": "cache", "hostPath": {"path": host_path}}, {"name": "keys", "secret": {"secretName": "keys"}}],
            "containers": [{"name": "c", "image": "busybox:1", "command": ["sh", "-c", script], "workingDir": "bin/../tmp",
                "terminationMessagePath": "end",
                "volumeMounts": [{"name": "cache", "mountPath": "srv/cache/"}, {"name": "keys", "mountPath": "/state/keys"}]}],
        });
        let run = run(node, spec);
        run.until_phase("Succeeded").await;

        assert_eq!(run.log("c"), "/tmp\ncommand-demo\nsesame\n");
        assert_eq!(
            run.api.status.lock()["containerStatuses"][0]["state"]["terminated"]["message"],
            "bye\n"
        );
        assert!(host_path.join("made").exists());
    });
}

#[test]
fn the_bytes_of_a_secret_reach_variables_and_arguments() {
    on_a_node(|node| async move {
        let script = "printf %s $green $ONE $TWO $0 | od -An -tx1 | tr -d ' '";
        let container = json!({
            "name": "c", "image": "busybox:1", "command": ["sh", "-c", script, "$(ONE)"],
            "envFrom": [{"secretRef": {"name": "keys"}}],
            "env": [{"name": "ONE", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "green"}}},
                    {"name": "TWO", "value": "$(ONE)"}]});
        let run = run(
            node,
            json!({"restartPolicy": "Never", "containers": [container]}),
        );
        run.until_phase("Succeeded").await;
        assert_eq!(run.log("c").trim(), "6772fc6e".repeat(4));
    });
}

#[test]
fn read_only_is_recursive_unless_a_privileged_container_has_not_asked() {
    on_a_node(|node| async move {
        let cases = [
            ("a", false, json!(null), "ro\nro\n", "Enabled"),
            ("b", false, json!("Disabled"), "ro\nro\n", "Enabled"),
            ("c", true, json!(null), "ro\nrw\n", "Disabled"),
            ("d", true, json!("IfPossible"), "ro\nro\n", "Enabled"),
            ("e", true, json!("Enabled"), "ro\nro\n", "Enabled"),
        ];
        let script = "for path in /v /v/pts; do grep \" $path \" /proc/mounts | tail -1 | cut -d' ' -f4 | cut -c-2; done";
        let containers = cases.each_ref().map(|(name, privileged, mode, ..)| {
            json!({"name": name, "image": "busybox:1", "command": ["sh", "-c", script],
                   "securityContext": {"privileged": privileged},
                   "volumeMounts": [{"name": "v", "mountPath": "/v/", "readOnly": true, "recursiveReadOnly": mode}]})
        });
        let volumes = json!([{"name": "v", "hostPath": {"path": "/dev"}}]);

        let run = run(
            node,
            json!({"restartPolicy": "Never", "volumes": volumes, "containers": containers}),
        );
        run.until_phase("Succeeded").await;

        let statuses = run.api.status.lock()["containerStatuses"].clone();
        for (index, (name, .., modes, reported)) in cases.into_iter().enumerate() {
            assert_eq!(run.log(name), modes, "{name}");
            assert_eq!(
                statuses[index]["volumeMounts"][0]["recursiveReadOnly"],
                reported
            );
        }
    });
}
