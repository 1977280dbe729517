//! What the runtime arranges around containers.

use crate::support::on_a_node;

#[test]
fn only_the_volume_paths_of_a_read_only_root_are_writable() {
    on_a_node(|mut node| async move {
        std::os::unix::fs::symlink("/", node.directory.join("rootfs/all")).unwrap();
        let mut plan =
            node.shell("p", "for f in /x /../x /bin/x /etc/passwd /new/x; do touch $f 2>&- && echo $f; done");
        plan.read_only_root = true;
        plan.writable_paths = ["/", "/all", "/etc", "/new", "/proc"].map(Into::into).into();
        assert_eq!(node.run("p", plan).await.1, "/etc/passwd\n/new/x\n");
    });
}
