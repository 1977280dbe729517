//! Opens the three machines that `record-cluster.sh` has operated, and restores their backups.
//!
//! xtask: slow

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::fixture::{Fixture, Recording, assert_kept, await_output, kubectl, output};
use super::old_data::use_cluster;
use crate::support::machines::{Machine, Network};
use crate::support::{KONTIKI, text};

/// The machines, in the order of their addresses.
const NAMES: [&str; 3] = ["first", "second", "third"];
/// The records grow older every day.
const KEEP_HISTORY: &str = "--history-retention 100000h";
/// An administrator's, for the first machine's address. It was issued after the keys were rotated.
const VALID: &str = "/srv/valid.kubeconfig";

#[test]
fn three_machines_keep_their_history_keys_revocations_images_and_volumes() {
    for recording in Recording::with("cluster") {
        let fixture = Fixture::unpack(&recording, "cluster");
        let mut network = Network::enter().unwrap();
        let machines = NAMES.map(|name| Machine::boot(&mut network, Path::new("/srv"), name));

        // Without a token or an address: the directories alone make them a cluster.
        machines
            .iter()
            .for_each(|machine| machine.spawn_up(&format!("kontiki up {KEEP_HISTORY}")));
        for machine in &machines {
            await_output(
                &mut kubectl(
                    VALID,
                    &format!(
                        "--server https://{}:6443 get --raw /readyz",
                        machine.address
                    ),
                ),
                "ok",
            );
            assert_access_is_kept(machine);
        }
        for (name, machine) in NAMES.iter().zip(&machines) {
            await_output(
                &mut kubectl(
                    VALID,
                    &format!("get --raw /api/v1/nodes/{name}/proxy/healthz"),
                ),
                "ok",
            );
            let images =
                machine.succeed("kontiki image list --data-dir /var/lib/kontiki/node-agent");
            assert!(
                images.contains("greeter") && images.contains("unused"),
                "{images}"
            );
        }

        assert_history_is_kept();
        use_cluster(&fixture, VALID);
        undo_recorded_changes();
    }
}

#[test]
fn backups_are_restored_on_a_new_machine() {
    let plain = "/srv/first/lib/kontiki/server/backups/manual-*";
    let encrypted = "/srv/encrypted.backup --backup-passphrase-file /srv/passphrase";

    for recording in Recording::with("cluster") {
        for backup in [plain, encrypted] {
            let fixture = Fixture::unpack(&recording, "cluster");
            let mut network = Network::enter().unwrap();
            let machine = Machine::boot(&mut network, Path::new("/srv"), "replacement");

            machine.succeed(&format!("kontiki backup restore {backup}"));
            machine.spawn("server", &format!("kontiki server {KEEP_HISTORY}"));
            await_output(
                &mut kubectl(VALID, "get --filename /srv/objects.yaml"),
                "settings",
            );

            fixture.compare(|query| output(kubectl(VALID, query)));
            assert_access_is_kept(&machine);
            assert_history_is_kept();
            undo_recorded_changes();
        }
    }
}

/// What was valid still is, and what a revocation or the rotation has ended stays so.
fn assert_access_is_kept(server: &Machine) {
    let ask = |credentials: &str| {
        let flags = format!(
            "--server https://{}:6443 --certificate-authority /srv/ca.crt",
            server.address
        );
        let mut command = kubectl(
            &format!("/srv/{credentials}.kubeconfig"),
            &format!("{flags} get --raw /api"),
        );
        let answer = command.output().unwrap();
        if answer.status.success() {
            Ok(())
        } else {
            Err(text(&answer.stderr))
        }
    };

    for credentials in ["valid", "token"] {
        assert_eq!(ask(credentials), Ok(()), "{credentials}");
    }
    // The server ends the handshake. Whether kubectl reads the alert or fails to write first is a
    // race.
    assert!(ask("rotated").is_err());
    for (credentials, reason) in [
        ("revoked", "has been revoked"),
        ("rotated-token", "You must be logged in"),
    ] {
        let refusal = ask(credentials).expect_err(credentials);
        assert!(refusal.contains(reason), "{credentials}: {refusal}");
    }
}

fn kontiki(words: &str) -> String {
    let mut command = Command::new(KONTIKI);
    command
        .env("KUBECONFIG", VALID)
        .args(words.split_whitespace());
    output(command)
}

fn assert_history_is_kept() {
    let changes = |answer: &str| {
        serde_json::from_str::<Value>(answer).unwrap()["changes"]
            .as_array()
            .unwrap()
            .clone()
    };
    let recorded = changes(&fs::read_to_string("/srv/history.json").unwrap());
    assert!(!recorded.is_empty());

    // Controllers have added their changes since.
    let mut now = changes(&kontiki("history --all-namespaces --output json"));
    now.truncate(recorded.len());
    assert_kept(&recorded.into(), &now.into(), "history");
}

fn undo_recorded_changes() {
    let get = |words: &str| output(kubectl(VALID, &format!("get {words}")));

    assert_eq!(
        get("configmap/site --output jsonpath={.data.title}"),
        "second"
    );
    kontiki("undo configmap/site --yes");
    assert_eq!(
        get("configmap/site --output jsonpath={.data.title}"),
        "first"
    );

    // The rotation has encrypted its record anew.
    kontiki("undo secret/deleted --yes");
    assert_eq!(
        get("secret/deleted --output go-template={{.data.word|base64decode}}"),
        "horse"
    );
}
