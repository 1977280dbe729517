//! `kontiki upgrade` from the previous release to this tree and back, under load.
//!
//! `cargo xtask upgrade-test` sets `KONTIKI_PREVIOUS` to the program of a release. Without it, the
//! machines start with this tree's program too.
//!
//! It runs alone: a machine whose restart takes over 12 s becomes NotReady, and requests then
//! rightly fail.
//!
//! xtask: alone

use std::path::PathBuf;

use super::programs::{self, assert_runs};
use super::{Site, assert_says, command, found_three};
use crate::support::KONTIKI;
use crate::support::machines::KUBECONFIG;
use crate::support::visits::{self, Visitor};
use crate::support::writer::Writer;

const PODS: &str = "get pods -o custom-columns=UID:.metadata.uid,CONTAINER:..containerID";

#[test]
fn no_request_fails_on_the_way_from_the_previous_release_and_back() {
    let previous = std::env::var_os("KONTIKI_PREVIOUS").map_or(KONTIKI.into(), PathBuf::from);
    let site = Site::boot_with(&previous, ["first", "second", "third"]);
    let [first, second, _] = &site.machines;
    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");

    found_three(&site.machines);
    visits::deploy(&site.machines);
    let visitor = Visitor::start(&site.machines);
    let kubeconfigs = site.machines.iter().map(|it| it.path(KUBECONFIG));
    let writer = Writer::start("written", kubeconfigs.collect());
    let pods = first.kubectl(PODS);

    assert_says(&first.succeed(&command(&new, "")), "3 of 3 machines");
    for machine in &site.machines {
        assert_runs(machine, &["up"], &new);
    }
    first.await_status(0, |report| report["nodes"][2]["checksParts"] == true);
    visitor.await_visits();
    writer.await_write();

    let printed = second.succeed("kontiki upgrade --rollback --yes");
    assert_says(&printed, "3 of 3 machines");
    for machine in &site.machines {
        assert_runs(machine, &["up"], &previous);
    }
    first.await_status(0, |_| true);
    writer.await_write();

    println!("{printed}{}", visitor.assert_none_failed());
    writer.assert_nothing_lost(&site.machines);

    let events = || first.kubectl("get events --sort-by=.metadata.creationTimestamp");
    assert_eq!(first.kubectl(PODS), pods, "{}", events());
}
