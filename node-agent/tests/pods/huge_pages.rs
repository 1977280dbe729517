//! Huge pages. The tests reserve none: the virtual machine has a pool.

use serde_json::json;

use crate::run;
use crate::support::{on_a_node, skip, wait_until};

// xtask: left-to-vm
#[test]
fn a_container_gets_the_huge_pages_that_it_asks_for_and_no_more() {
    let free = std::fs::read_to_string("/sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages");
    if free.unwrap_or_default().trim().parse().unwrap_or(0) < 4 {
        return skip("no free huge pages");
    }
    on_a_node(|node| async move {
        let script = "echo $LIMIT; stat -c '%a %g %o' /huge
                      for n in 1 2 3; do fallocate -l 2097152 /huge/$n 2>/dev/null && echo page $n; done; rm /huge/*";
        let limit =
            json!({"resourceFieldRef": {"resource": "limits.hugepages-2Mi", "divisor": "1Mi"}});
        let container = |name, limits| {
            json!({"name": name, "image": "busybox:1", "command": ["sh", "-c", script],
                   "resources": {"limits": limits}, "env": [{"name": "LIMIT", "valueFrom": limit}],
                   "volumeMounts": [{"name": "huge", "mountPath": "/huge"}]})
        };
        let spec = json!({
            "restartPolicy": "Never",
            "securityContext": {"runAsUser": 33, "fsGroup": 40},
            "initContainers": [container("none", json!({}))],
            "containers": [container("two", json!({"hugepages-2Mi": "4Mi"}))],
            "volumes": [{"name": "huge", "emptyDir": {"medium": "HugePages"}}],
        });

        let run = run(node, spec);
        run.until_phase("Succeeded").await;
        assert_eq!(run.log("none"), "0\n2777 40 2097152\n");
        assert_eq!(run.log("two"), "4\n2777 40 2097152\npage 1\npage 2\n");
    });
}

#[test]
fn a_volume_of_huge_pages_needs_a_request_for_them() {
    on_a_node(|node| async move {
        let spec = json!({
            "containers": [{"name": "c", "image": "busybox:1", "volumeMounts": [{"name": "huge", "mountPath": "/huge"}]}],
            "volumes": [{"name": "huge", "emptyDir": {"medium": "HugePages"}}],
        });
        let run = run(node, spec);

        let is_refusal = |note: &String| {
            note.starts_with("FailedMount") && note.ends_with("no resource request for huge pages")
        };
        wait_until("the Event", || run.api.notes.lock().iter().any(is_refusal)).await;
        run.delete(0).await;
        wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
    });
}
