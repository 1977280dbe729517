//! Clusters of an ordinary user, with and without subordinate ids.
//!
//! xtask: needs slirp4netns uidmap

use std::io::Write as _;
use std::net::TcpListener;

use super::*;

const USER: u32 = 65534;
/// The address of the test's network namespace, which stands for the machine.
const OUTSIDE: &str = "192.0.2.10";

/// `kontiki` runs as [`USER`], and sees this line as /etc/subuid and /etc/subgid.
fn desk_with(subordinate: &str) -> Desk {
    let mut desk = Desk::new();
    fs::write(desk.path("subordinate"), subordinate).unwrap();
    std::os::unix::fs::chown(desk.home.path(), Some(USER), Some(USER)).unwrap();

    // The build directory may be closed to other users, and so may the machine's tun device.
    fs::write(desk.path("kontiki"), "").unwrap();
    let script = format!(
        "set -e
        mount --bind {KONTIKI} kontiki; mount --bind subordinate /etc/subuid; mount --bind subordinate /etc/subgid
        mount -t tmpfs none /dev/net; mknod -m 666 /dev/net/tun c 10 200
        exec setpriv --reuid={USER} --regid={USER} --clear-groups ./kontiki \"$@\""
    );
    desk.program = ["unshare", "--mount", "sh", "-c", &script, "sh"]
        .map(PathBuf::from)
        .into();
    desk
}

fn run_as(desk: &Desk, uid: u32) {
    let context =
        format!(r#"{{"spec":{{"securityContext":{{"runAsUser":{uid},"fsGroup":{uid}}}}}}}"#);
    desk.kubectl(&format!("run id --image=busybox --image-pull-policy=Never --restart=Never --overrides={context} -- id -u"));
}

#[test]
fn pods_have_services_dns_an_ingress_logs_and_exec() {
    let desk = desk_with("");
    let ready = desk.start("--servers=1");
    assert!(
        ready["notes"]
            .to_string()
            .contains("all containers run as root"),
        "{ready:#}"
    );

    desk.serve("here", "node-1");
    desk.serve("there", "node-2");
    await_eq(
        || {
            desk.reaches("here", "http://there:8000/etc/group")
                .to_string()
        },
        "true",
    );
    desk.kubectl("create ingress web --rule=/*=there:8000");
    desk.await_ingress(&ready);
    run_as(&desk, 1000);
    desk.await_kubectl("logs id", "0\n");

    // Root is another user here.
    let view = desk
        .at_home("/bin/busybox", "wget -Y off -SO-")
        .arg(ready["ui"].as_str().unwrap())
        .output()
        .unwrap();
    assert!(!text(&view.stderr).contains("HTTP/"), "{view:?}");

    // `httpd` ignores SIGTERM as process 1, and there is no cgroup to kill.
    let namespace = desk.kubectl("exec there -- readlink /proc/1/ns/pid");
    desk.kontiki("dev delete");
    let links = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| fs::read_link(entry.ok()?.path().join("ns/pid")).ok());
    assert_eq!(
        links
            .filter(|link| link.as_os_str() == namespace.trim())
            .count(),
        0
    );
}

#[test]
fn subordinate_ids_and_a_way_out_are_used() {
    succeed(Command::new("ip").args(["address", "add", OUTSIDE, "dev", "lo"]));
    let outside = TcpListener::bind((OUTSIDE, 0)).unwrap();
    let url = format!("http://{}/", outside.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in outside.incoming().flatten() {
            let _ = std::io::Read::read(&mut client, &mut [0; 1024]);
            let _ = client.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n");
        }
    });

    let desk = desk_with(&format!("{USER}:4000000:65536\n"));
    desk.start("--servers=1 --agents=1");
    run_as(&desk, 1000);
    desk.await_kubectl("logs id", "1000\n");

    desk.kubectl("delete pod id");
    run_as(&desk, 1_000_650_000);
    let waiting = "get pod id -ojsonpath={.status.containerStatuses[0].state.waiting";
    desk.await_kubectl(&format!("{waiting}.reason}}"), "CreateContainerConfigError");
    let message = desk.kubectl(&format!("{waiting}.message}}"));
    assert!(message.contains("has no user 1000650000"), "{message}");

    desk.serve("web", "node-1");
    await_eq(|| desk.reaches("web", &url).to_string(), "true");

    // Its files stay, and only a user namespace can remove them.
    succeed(&mut desk.at_home("tar", "-C busybox --owner=1000 -cf app.tar ."));
    desk.kontiki("dev load app.tar --name=app");
    succeed(&mut desk.at_home("tar", "-C busybox --owner=1000650000 -cf app.tar ."));
    desk.kontiki("dev load app.tar --name=beyond");
    desk.kontiki("dev delete");
    let left = fs::read_dir(desk.path(".local/state/kontiki/dev")).unwrap();
    assert!(left.flatten().all(|entry| entry.path().is_file()));

    let helpers = format!(
        "--count --uid={USER} --ns={} --nslist=net",
        std::process::id()
    );
    await_eq(
        || text(&desk.at_home("pgrep", &helpers).output().unwrap().stdout),
        "0\n",
    );
}
