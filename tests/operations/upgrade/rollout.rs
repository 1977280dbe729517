//! Upgrades that succeed.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::programs::{self, assert_runs, await_trial};
use super::{Site, assert_says, await_end, command, found};
use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::KUBECONFIG;
use crate::support::{KONTIKI, succeed, wait_for};

const UNIT: &str = "lib/systemd/system/kontiki.service";

fn write_file(file: &Path, text: &str) {
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, text).unwrap();
}

/// Adds a release's other files to the program in `dir/release`, and returns the tarball of all.
fn pack_release(dir: &Path) -> PathBuf {
    let release = dir.join("release");
    write_file(
        &release.join("install.sh"),
        include_str!("../../../install.sh"),
    );
    write_file(&release.join(UNIT), "new unit");
    write_file(&release.join("share/kontiki/rules"), "");

    let tarball = dir.join("release.tar.gz");
    let mut tar = Command::new("tar");
    tar.current_dir(dir).args(["-I", "gzip -1", "-cf"]);
    succeed(tar.arg(&tarball).arg("release"));
    tarball
}

// xtask: guard
#[test]
fn an_interrupted_upgrade_resumes_and_restarts_no_pod() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.spawn_up(&format!(
        "kontiki up --image busybox={}",
        busybox_image(site.dir()).display()
    ));
    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");
    first.join_commands("up");
    first.await_node("first");
    first.kubectl("run sleeper --image busybox --image-pull-policy Never -- sleep 7777");
    first.kubectl("wait --for condition=Ready pod/sleeper");
    let sleeper = first.succeed("busybox pidof sleep");

    let installed = programs::inode(first);
    first.spawn("upgrade", &command(&new, ""));
    await_trial(first, "up");
    first.kill("upgrade");
    assert_eq!(programs::inode(first), installed);

    assert_says(&first.succeed(&command(&new, "")), "resume the upgrade");
    assert_runs(first, &["up"], &new);
    assert_says(
        &first.succeed(&command(&new, "")),
        "nothing: it runs this program",
    );

    // The file from which `kontiki up` has started its parts is no longer there.
    first.signal_children("up", "KILL");
    wait_for("the parts to run again", TIMEOUT, || {
        let exec = format!("KUBECONFIG={KUBECONFIG} kubectl exec sleeper -- true");
        first.run(&exec).status.success().then_some(())
    });
    assert_eq!(first.succeed("busybox pidof sleep"), sleeper);
}

#[test]
fn a_tarball_from_a_url_goes_through_machines_of_every_kind_and_reaches_the_leader_last() {
    let site = Site::boot(["first", "second", "third", "worker", "spared"]);
    let [first, second, third, worker, spared] = &site.machines;
    let commands = found(first, "first");
    let [up, agent] = commands.as_slice() else {
        panic!("{commands:?}")
    };
    second.spawn_up(up);
    first.await_node("second");
    third.spawn("server", &up.replace("kontiki up", "kontiki server"));
    third.spawn_agent(agent);
    worker.spawn_agent(agent);
    spared.spawn_agent(&format!("{agent} --no-upgrade"));

    let new = site.dir().join("release/bin/kontiki");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");
    let tarball = pack_release(site.dir());

    // `install.sh` has installed the worker's program.
    let prefix = worker.home().join("usr");
    write_file(&prefix.join("share/kontiki/installed-files"), "bin/kontiki");

    second.succeed(&format!(
        "busybox httpd -p 127.0.0.1:8000 -h {}",
        site.dir().display()
    ));

    first.await_status(0, |report| {
        report["votersUp"] == 3 && report["nodes"][4].is_object()
    });
    let leader = first.status().1["leader"].as_str().unwrap().to_owned();
    let printed = second.succeed(&format!(
        "kontiki upgrade http://127.0.0.1:8000/release.tar.gz --yes --sha256 $(sha256sum {} | cut -c -64)",
        tarball.display()
    ));

    let upgraded = printed
        .lines()
        .filter_map(|line| line.split_once(": upgraded in"));
    let order: Vec<_> = upgraded.map(|(name, _)| name).collect();
    assert_eq!(order[2..], ["worker", &leader], "{printed}");
    assert_says(&printed, "4 of 5 machines run the new program");
    assert_says(&printed, "Upgrade these by hand: spared.");

    assert_runs(first, &["up"], &new);
    assert_runs(second, &["up"], &new);
    assert_runs(third, &["server", "agent"], &new);
    assert_runs(worker, &["agent"], &new);
    assert_eq!(
        std::fs::read_to_string(prefix.join(UNIT)).unwrap(),
        "new unit"
    );
    assert_runs(spared, &["agent"], KONTIKI.as_ref());
}

#[test]
fn a_machine_of_two_services_returns_as_a_whole() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.spawn_agent(&first.create_cluster("")[1]);
    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");
    first.await_node("first");

    first.spawn("upgrade", &command(&new, ""));
    await_trial(first, "agent");
    first.kill("agent");

    assert_says(&await_end(first), "It runs the old program again");
    assert_runs(first, &["server"], KONTIKI.as_ref());
    first.await_status(0, |report| report["nodes"][0]["isReady"] == true);
}
