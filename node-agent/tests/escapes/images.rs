//! Images with files that try to mislead the runtime during setup.

use std::os::unix::fs::symlink;
use std::path::Path;

use kontiki_node_agent::runtime::plan::{Mount, TerminationLog};
use kontiki_node_agent::runtime::{Stage, StartError, UserError, lookup_user};

use crate::fixture::{Pod, Pods, bind, from_both_pods};

/// Replaces `name` in the image with a symlink to `target`.
fn plant(pods: &Pods, name: &str, target: impl AsRef<Path>) {
    let path = pods.node.directory.join("rootfs").join(name);
    if path.symlink_metadata().is_ok() {
        std::fs::remove_dir(&path).unwrap();
    }
    symlink(target, path).unwrap();
}

/// Creates a directory of the node that must stay empty.
fn victim(pods: &Pods) -> std::path::PathBuf {
    let victim = pods.node.directory.join("victim");
    std::fs::create_dir_all(&victim).unwrap();
    victim
}

fn is_untouched(victim: &Path) -> bool {
    std::fs::read_dir(victim).unwrap().count() == 0
}

/// A symlink named `proc` would redirect the procfs mount to a directory that another container
/// controls (CVE-2019-19921, CVE-2023-27561, CVE-2023-28642, CVE-2026-41579).
#[test]
fn system_directories_that_are_links_are_refused() {
    for name in ["proc", "sys", "dev"] {
        from_both_pods(move |mut pods| async move {
            let victim = victim(&pods);
            for target in [victim.as_path(), Path::new("/tmp")] {
                plant(&pods, name, target);
                let plan = pods.shell(Pod::Default, "");
                let error = pods.node.start_error(Pod::Default.uid(), plan).await;
                assert_eq!(error.stage, Stage::Mount, "{name}: {error}");
                assert!(
                    error.message.contains(&format!("/{name}: ")) && is_untouched(&victim),
                    "{error}"
                );
                std::fs::remove_file(pods.node.directory.join("rootfs").join(name)).unwrap();
                std::fs::create_dir(pods.node.directory.join("rootfs").join(name)).unwrap();
            }
        });
    }
}

fn volume(pods: &Pods, name: &str, destination: &str) -> Mount {
    let source = pods.node.directory.join(name);
    std::fs::create_dir_all(&source).unwrap();
    bind(source, destination)
}

async fn start_with_volume(pods: &mut Pods, destination: &str) -> Result<(), StartError> {
    let mounts = vec![volume(pods, "volume", destination)];
    start_with(pods, mounts).await
}

async fn start_with(pods: &mut Pods, mounts: Vec<Mount>) -> Result<(), StartError> {
    let mut plan = pods.shell(Pod::Default, "sleep 1000");
    plan.mounts = mounts;
    pods.node
        .runtime
        .start_container(Pod::Default.uid(), plan)
        .await?;
    pods.node.kill(Pod::Default.uid(), "c").await;
    pods.node.exit().await;
    Ok(())
}

/// Creating a mount point through a symlink in the image would create files on the node, and mount
/// there (CVE-2021-30465, CVE-2024-45310).
#[test]
fn mount_points_behind_links_stay_in_the_container() {
    from_both_pods(|mut pods| async move {
        let victim = victim(&pods);
        let up = format!("{}{}", "../".repeat(16), victim.display());
        for (name, target) in [
            ("absolute", victim.to_str().unwrap()),
            ("climbing", &up),
            ("magic", "/proc/self/cwd"),
        ] {
            plant(&pods, name, target);
            // The container may or may not start.
            let _ = start_with_volume(&mut pods, &format!("/{name}/data")).await;
            let _ = start_with_volume(&mut pods, &format!("/{name}")).await;
            assert!(is_untouched(&victim), "{name}");
        }
        let mut plan = pods.shell(Pod::Default, "echo done > /absolute/message");
        plan.termination_log = Some(TerminationLog {
            host_path: pods.node.directory.join("message"),
            container_path: "/absolute/message".into(),
        });
        let _ = pods
            .node
            .runtime
            .start_container(Pod::Default.uid(), plan)
            .await;

        assert!(is_untouched(&victim));
    });
}

/// Another container has placed symlinks in a volume, and a second volume is mounted below it
/// (CVE-2021-30465).
#[test]
fn mount_points_in_a_hostile_volume_stay_in_the_container() {
    from_both_pods(|mut pods| async move {
        let victim = victim(&pods);
        let outer = volume(&pods, "outer", "/outer");
        let up = format!("{}{}", "../".repeat(16), victim.display());
        for (name, target) in [
            ("absolute", victim.to_str().unwrap()),
            ("climbing", &up),
            ("kernel", "/proc/sys"),
        ] {
            symlink(target, pods.node.directory.join("outer").join(name)).unwrap();
            for destination in [format!("/outer/{name}"), format!("/outer/{name}/data")] {
                let inner = volume(&pods, "inner", &destination);
                let result = start_with(&mut pods, vec![inner, outer.clone()]).await;
                let is_refused = matches!(&result, Err(error) if error.stage == Stage::Mount);
                assert!(
                    is_untouched(&victim) && (name != "kernel" || is_refused),
                    "{destination}: {result:?}"
                );
            }
        }
    });
}

/// A volume over `/proc/self/attr` or `/proc/sys` would intercept writes that are meant for the
/// kernel (CVE-2019-16884, CVE-2025-52881).
#[test]
fn nothing_is_mounted_over_the_kernels_files() {
    from_both_pods(|mut pods| async move {
        plant(&pods, "harmless", "/proc/sys");
        for destination in [
            "/proc",
            "/proc/sys",
            "/proc/self/attr",
            "/harmless",
            "/harmless/kernel",
        ] {
            let error = start_with_volume(&mut pods, destination).await.unwrap_err();
            assert_eq!(error.stage, Stage::Mount, "{destination}: {error}");
        }
    });
}

/// Masked files are covered by a new null device, not by the image's `/dev/null` (CVE-2025-31133).
#[test]
fn an_images_dev_null_does_not_unmask_anything() {
    from_both_pods(|mut pods| async move {
        let dev = pods.node.directory.join("rootfs/dev");
        std::fs::create_dir_all(&dev).unwrap();
        symlink("/proc/sysrq-trigger", dev.join("null")).unwrap();
        let script = "ls -l /dev/null /proc/keys | cut -c1-10; cat /proc/keys | wc -c";
        let outcome = pods.run_script(Pod::Default, script).await;
        assert_eq!(outcome.output, "crw-rw-rw-\ncrw-rw-rw-\n0\n");
    });
}

/// The agent resolves users with files that the image controls (compare CVE-2024-9676).
#[test]
fn an_images_passwd_cannot_be_a_symlink_to_the_node() {
    from_both_pods(|pods| async move {
        let layers = [pods.node.directory.join("rootfs")];
        let passwd = layers[0].join("etc/passwd");
        let secret = pods.node.directory.join("secret");
        std::fs::write(&secret, "agent:x:7:7:secret:/:/bin/sh\n").unwrap();
        std::fs::remove_file(&passwd).unwrap();
        // Following this symlink on the node would disclose the file.
        symlink(&secret, &passwd).unwrap();
        let found = lookup_user(&layers, "agent");
        assert!(matches!(found, Err(UserError::UnknownUser(_))), "{found:?}");

        std::fs::remove_file(&passwd).unwrap();
        // Reading this FIFO would block the agent.
        let made = std::process::Command::new("/bin/busybox")
            .arg("mkfifo")
            .arg(&passwd)
            .status()
            .unwrap();
        assert!(made.success());
        assert_eq!(
            lookup_user(&layers, "agent").unwrap_err().to_string(),
            "cannot read the image's etc/passwd: not a regular file, or too large"
        );
    });
}
