//! What `kontiki check` and `kontiki status` say on each machine of a cluster, and on a laptop.

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{poll, text};

/// Repeats a command until it prints all these words.
#[track_caller]
fn await_words(machine: &Machine, line: &str, words: &[&str]) -> String {
    let mut said = String::new();
    let found = poll(TIMEOUT, || {
        said = text(&machine.run(&format!("{line} 2>&1")).stdout);
        words.iter().all(|it| said.contains(it)).then_some(())
    });
    assert!(found.is_some(), "{line} does not say {words:?}:\n{said}");
    said
}

fn drop_incoming(machine: &Machine, condition: &str) {
    machine.succeed(&format!(
        "nft 'add table ip test; add chain ip test in {{ type filter hook input priority 0; }}; \
         add rule ip test in iifname eth0 {condition} drop'"
    ));
}

#[test]
fn check_and_status_tell_the_truth_wherever_they_run() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second, third, worker] = &["first", "second", "third", "worker"]
        .map(|name| Machine::boot(&mut network, dir.path(), name));
    let join = first.create_cluster("");
    second.spawn("server", &join[0]);
    third.spawn("server", &join[0]);
    worker.spawn_agent(&join[1]);
    first.await_node("worker");
    first.await_status(0, |report| report["votersUp"] == 3);

    let all = "ok: first, second, third, worker";
    let tested = format!("path MTU     {all}\nclock skew   {all}\nfsync");
    await_words(first, "kontiki check", &["ports        ok", &tested]);
    await_words(
        worker,
        "kontiki check",
        &["ports        ok", "clock skew   ok"],
    );

    // To `status`, a machine without a server is a laptop.
    for (group, words) in [
        ("system:masters", "1 of 1 ready"),
        ("staff", "needs an administrator's kubeconfig"),
    ] {
        let file = dir
            .path()
            .join(group.replace(':', "-"))
            .display()
            .to_string();
        first.succeed(&format!(
            "kontiki kubeconfig --user alice --group {group} --out {file} --servers https://{}:6443", second.address
        ));
        await_words(
            worker,
            &format!("KUBECONFIG={file} kontiki status"),
            &[words],
        );
    }

    drop_incoming(worker, "ip length > 1300");
    await_words(
        first,
        "kontiki check",
        &["error: packets of 1300 bytes reach worker"],
    );

    drop_incoming(third, "");
    let said = await_words(third, "kontiki status", &["may be cut off"]);
    assert!(
        !said.contains("recover") && !said.contains("remove"),
        "{said}"
    );

    first.succeed("kontiki member remove third --yes");
    third.succeed("nft delete table ip test");
    let said = await_words(third, "kontiki status", &["no longer a member"]);
    assert!(!said.contains("no API server"), "{said}");
}

#[test]
fn check_finds_the_agent_that_has_run_in_the_directory_of_kontiki_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "machine");
    machine.succeed("mkdir -p /run/up/server /run/up/node-agent/pods");

    let line = "unshare --mount sh -c 'mount -t tmpfs tmpfs /sys/fs && mkdir /sys/fs/selinux && \
                echo 1 > /sys/fs/selinux/enforce && kontiki check --data-dir /run/up'";
    await_words(&machine, line, &["warning: SELinux is enforcing"]);
}

/// The value of a metric of a server.
#[track_caller]
fn metric(server: &Machine, name: &str) -> f64 {
    let page = server.kubectl("get --raw /metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("{name} is missing"))
}

#[test]
fn status_warns_while_a_disk_is_short_of_room_for_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second, third] =
        &["first", "second", "third"].map(|name| Machine::boot(&mut network, dir.path(), name));
    second.succeed("mkdir /var/lib/kontiki && mount -t tmpfs -o size=380m disk /var/lib/kontiki");
    let join = first.create_cluster("");
    second.spawn("server", &join[0]);
    third.spawn("server", &join[0]);
    first.await_status(0, |report| report["votersUp"] == 3);

    // Random bytes, which do not compress.
    first.succeed(
        ". /var/lib/kontiki/server/etcdctl.env && for n in $(seq 70); do \
         head -c 1000000 /dev/urandom | etcdctl put large/$n || exit; done",
    );
    let warning = "server second is running out of room to catch up after an outage";
    let said = await_words(first, "kontiki status", &[warning]);
    assert_eq!(said.matches("WARNING").count(), 1, "{said}");

    // The alert compares these two. A snapshot would still fit.
    let needs = metric(first, "kontiki_store_snapshot_needs_bytes");
    let free = metric(second, "kontiki_store_disk_free_bytes");
    assert!(needs < free && free < 1.5 * needs, "{needs} of {free}");

    // The remedy, with a megabyte for its rounding.
    let (_, remedy) = said.split_once("free or add more than ").unwrap();
    let missing_mb: f64 = remedy.split_once(" MB").unwrap().0.parse().unwrap();
    let size = f64::from(380 << 20) + (missing_mb + 1.0) * 1e6;
    second.succeed(&format!("mount -o remount,size={size:.0} /var/lib/kontiki"));
    first.await_status(0, |report| report["votersUp"] == 3);
}
