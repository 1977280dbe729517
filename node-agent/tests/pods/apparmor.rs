//! AppArmor profiles, as the kernel enforces them.
//!
//! xtask: left-to-vm

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::run;
use crate::support::{on_a_node, skip, wait_until};

const PARSER: &str = "/sbin/apparmor_parser";
const PRINT_LABEL: &str = "cat /proc/self/attr/apparmor/current";

fn has_apparmor() -> bool {
    Path::new("/sys/kernel/security/apparmor").exists() && Path::new(PARSER).exists()
}

fn container(name: &str, script: &str, context: Value) -> Value {
    json!({"name": name, "image": "busybox:1", "command": ["sh", "-c", script], "securityContext": context})
}

fn localhost(name: &str) -> Value {
    json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": name}})
}

/// Denies writes to `/tmp`. Unloaded on drop.
struct Profile(tempfile::NamedTempFile);

impl Profile {
    fn load(name: &str) -> Self {
        let profile = Self(tempfile::NamedTempFile::new().unwrap());
        let rules = "file, signal, deny /tmp/** w,";
        let text = format!("profile {name} flags=(attach_disconnected) {{ {rules} }}");
        std::fs::write(&profile.0, text).unwrap();
        assert!(profile.parse("--add"));
        profile
    }

    fn parse(&self, action: &str) -> bool {
        let mut parser = Command::new(PARSER);
        parser.args([action, "--skip-cache"]).arg(self.0.path());
        parser.status().unwrap().success()
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        self.parse("--remove");
    }
}

#[test]
fn the_default_profile_confines_all_but_unconfined_and_privileged_containers() {
    if !has_apparmor() {
        return skip("no AppArmor");
    }
    on_a_node(|node| async move {
        let script = format!(
            "{PRINT_LABEL}; mount -t tmpfs x /tmp 2>/dev/null && echo mounted; sleep 9 & kill $!"
        );
        let admin = json!({"add": ["SYS_ADMIN"]});
        let unconfined = json!({"capabilities": admin, "appArmorProfile": {"type": "Unconfined"}});
        let containers = [
            container("default", &script, json!({"capabilities": admin})),
            container("unconfined", &script, unconfined),
            container("privileged", &script, json!({"privileged": true})),
        ];

        let run = run(
            node,
            json!({"restartPolicy": "Never", "containers": containers}),
        );
        run.until_phase("Succeeded").await;
        assert_eq!(run.log("default"), "kontiki-default (enforce)\n");
        assert_eq!(run.log("unconfined"), "unconfined\nmounted\n");
        assert_eq!(run.log("privileged"), "unconfined\nmounted\n");
    });
}

#[test]
fn the_default_profile_denies_writes_below_sys_fs_even_to_a_writable_mount() {
    if !has_apparmor() {
        return skip("no AppArmor");
    }
    on_a_node(|node| async move {
        let mut writer = container("c", "touch /data/x /sys/fs/bpf/y 2>&1; ls /data", json!({}));
        writer["volumeMounts"] = json!([
            {"name": "scratch", "mountPath": "/data"},
            {"name": "scratch", "mountPath": "/sys/fs/bpf"},
        ]);
        let volumes = json!([{"name": "scratch", "emptyDir": {}}]);

        let run = run(
            node,
            json!({"restartPolicy": "Never", "containers": [writer], "volumes": volumes}),
        );

        run.until_phase("Succeeded").await;
        assert_eq!(run.log("c"), "touch: /sys/fs/bpf/y: Permission denied\nx\n");
    });
}

#[test]
fn a_localhost_profile_confines_commands_probes_and_privileged_containers() {
    if !has_apparmor() {
        return skip("no AppArmor");
    }
    let name = format!("kontiki-test-{}", std::process::id());
    let _profile = Profile::load(&name);

    on_a_node(|node| async move {
        let script = format!("{PRINT_LABEL}; touch /tmp/x 2>&1");
        let command = format!("{script}; exec sleep 1000");
        let restricted = json!({"runAsUser": 33, "allowPrivilegeEscalation": false});
        let mut probed = container("probed", &command, restricted);
        probed["readinessProbe"] =
            json!({"exec": {"command": ["sh", "-c", script]}, "timeoutSeconds": 60});
        let privileged = container("privileged", &command, json!({"privileged": true}));

        let spec = json!({"securityContext": localhost(&name), "containers": [probed, privileged]});
        let run = run(node, spec);
        let output = format!("{name} (enforce)\ntouch: /tmp/x: Permission denied\n");
        for container in ["probed", "privileged"] {
            wait_until(container, || run.log(container) == output).await;
        }
        let note = format!("Unhealthy: Readiness probe failed: {output}");
        wait_until("the probe", || run.api.notes.lock().contains(&note)).await;

        run.delete(0).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
    });
}

#[test]
fn a_container_waits_for_a_profile_that_is_not_loaded() {
    if !has_apparmor() {
        return skip("no AppArmor");
    }
    on_a_node(|node| async move {
        // No profile has this name, but the kernel would accept it.
        let container = container("c", "true", localhost("unconfined"));
        let run = run(node, json!({"containers": [container]}));

        let waiting = json!({"reason": "CreateContainerError", "message": "apparmor profile not found unconfined"});
        run.until("the refusal", |status| {
            status["containerStatuses"][0]["state"]["waiting"] == waiting
        })
        .await;
    });
}
