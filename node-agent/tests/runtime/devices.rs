//! The devices that a plan adds to a container.

use std::os::unix::fs::MetadataExt as _;

use kontiki_node_agent::runtime::plan::Device;

use crate::support::on_a_node;

#[test]
fn a_container_uses_its_devices_as_far_as_it_may() {
    on_a_node(|mut node| async move {
        // Every kernel has it, the standard rules deny it, and opening it has no effect.
        let number = std::fs::metadata("/dev/kmsg").unwrap().rdev();
        let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
        let script = "stat -c '%a %u %g' /dev/made/up; true 2>&1 > /dev/made/up && echo opened";
        for (pod, may_write, expected) in [
            ("writer", true, "opened"),
            ("reader", false, "Operation not permitted"),
        ] {
            let (path, may_read) = ("/dev/made/up".into(), !may_write);
            let device = Device {
                path,
                is_block: false,
                major,
                minor,
                mode: 0o662,
                uid: 7,
                gid: 8,
                may_read,
                may_write,
            };
            let mut plan = node.shell(pod, script);
            plan.devices = vec![device];
            let (_, log) = node.run(pod, plan).await;
            assert!(
                log.starts_with("662 7 8\n") && log.contains(expected),
                "{pod}: {log}"
            );
        }
    });
}
