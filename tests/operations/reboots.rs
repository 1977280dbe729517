//! The script of `docs/guide/operations.md` that patches and reboots all machines in turn.

use std::os::unix::fs::PermissionsExt as _;

use super::upgrade::found_three;
use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::wait_for;
use crate::support::writer::Writer;

const GUIDE: &str = include_str!("../../docs/guide/operations.md");
const NAMES: [&str; 3] = ["first", "second", "third"];
/// Like the real command, this one returns before the machine goes down.
const SSH: &str = "#!/bin/sh\necho \"${1#root@}\" >>reboots\n";

#[test]
fn the_guides_script_reboots_each_machine_only_while_the_others_serve() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machines = NAMES.map(|name| Machine::boot(&mut network, dir.path(), name));
    let laptop = Machine::boot(&mut network, dir.path(), "laptop");
    let first = &machines[0];
    found_three(&machines);

    let image = busybox_image(dir.path());
    for machine in &machines {
        machine.succeed(&format!(
            "kontiki image import --name web:1 {}",
            image.display()
        ));
    }
    first.kubectl("create deployment web --image web:1 --replicas 3 -- busybox httpd -f");
    first.kubectl(r#"patch deployment web -p '{"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}}'"#);
    first.kubectl("create poddisruptionbudget web --selector app=web --min-available 1");
    first.kubectl("rollout status deployment/web");
    let writer = Writer::start(
        "written",
        machines.iter().map(|it| it.path(KUBECONFIG)).collect(),
    );

    start_script(&laptop, first);
    for (at, machine) in machines.iter().enumerate() {
        wait_for("the order to reboot", 2 * TIMEOUT, || {
            let orders = std::fs::read_to_string(laptop.home().join("reboots")).ok()?;
            orders
                .lines()
                .eq(NAMES[..=at].iter().copied())
                .then_some(())
        });
        assert_eq!(machine.status().1["survivesFailures"], 1);
        let own_pods = format!(
            "get pods --field-selector spec.nodeName={} -o name",
            NAMES[at]
        );
        assert_eq!(machine.kubectl(&own_pods), "");

        machine.lose_power();
        writer.await_write();
        machine.succeed(
            "cat /proc/sys/kernel/random/uuid >id; mount --bind id /proc/sys/kernel/random/boot_id",
        );
        machine.spawn_up("kontiki up");
    }

    wait_for("the script to end", 2 * TIMEOUT, || {
        (!laptop.runs("script")).then_some(())
    });
    assert!(
        laptop
            .printed("script")
            .ends_with("node/third uncordoned\n")
    );
    first.kubectl("rollout status deployment/web");
    writer.assert_nothing_lost(&machines);
}

fn start_script(laptop: &Machine, server: &Machine) {
    let home = laptop.home();
    let url = format!("https://{}:6443", server.address);
    server.succeed(&format!(
        "kontiki kubeconfig --servers {url} --out {}/config",
        home.display()
    ));

    let (_, section) = GUIDE.split_once("## Patch and reboot\n").unwrap();
    let (_, rest) = section.split_once("```sh\n").unwrap();
    let (script, _) = rest.split_once("```").unwrap();
    std::fs::write(home.join("script"), script).unwrap();

    std::fs::write(home.join("ssh"), SSH).unwrap();
    std::fs::set_permissions(home.join("ssh"), std::fs::Permissions::from_mode(0o755)).unwrap();
    laptop.spawn("script", "KUBECONFIG=config PATH=$PWD:$PATH sh script");
}
