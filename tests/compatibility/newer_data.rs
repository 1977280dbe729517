//! A release that meets newer data says so, and changes nothing.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use kontiki_data_dir::format::NEWEST;

use super::fixture::TIMEOUT;
use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, Process, succeed, text};

/// Names, sizes, modes and times of everything in a directory.
fn listing(dir: &Path) -> String {
    text(
        &succeed(
            Command::new("find")
                .arg(dir)
                .args(["-printf", "%p %s %m %T@\n"]),
        )
        .stdout,
    )
}

#[test]
fn every_command_leaves_a_newer_directory_alone() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("format"), format!("{}\n", NEWEST + 1)).unwrap();
    fs::write(data.join("kontiki-dev"), "").unwrap();
    let before = listing(&data);
    for words in [
        "store",
        "server",
        "control",
        "node-agent",
        "dev --agents 0",
        "image list",
        "kubeconfig",
    ] {
        let log = dir.path().join(words);
        let mut command = Command::new(KONTIKI);
        let mut process = Process::spawn(
            words,
            command.args(words.split(' ')).arg("--data-dir").arg(&data),
            &log,
        );
        assert_eq!(process.exited(TIMEOUT).code(), Some(1), "{words}");
        let said = fs::read_to_string(log).unwrap();
        let expected = format!(
            "has data format {}, but this release of Kontiki reads formats up to",
            NEWEST + 1
        );
        assert!(said.contains(&expected), "{words}: {said}");
        assert_eq!(listing(&data), before, "{words}");
    }
}

/// With `--wal-dir`, the log is not under the file `format`.
#[tokio::test]
async fn a_newer_log_is_not_taken_for_damage() {
    let mut cluster = StoreCluster::start(1).await;
    cluster.kill(0);
    let files = fs::read_dir(cluster.data_dir(0).join("member/log"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for path in files {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .unwrap();
        let mut magic = [0; 8];
        if file.read_exact_at(&mut magic, 0).is_ok() && magic == *b"kontiki\x01" {
            file.write_all_at(b"kontiki\x02", 0).unwrap();
        }
    }
    let before = listing(&cluster.data_dir(0));
    cluster.start_member(0);
    assert_eq!(cluster.process(0).exited(TIMEOUT).code(), Some(1));

    let said = fs::read_to_string(cluster.log(0)).unwrap();
    assert!(
        said.contains("has log version 2, which only a newer release of Kontiki reads"),
        "{said}"
    );
    assert_eq!(listing(&cluster.data_dir(0)), before);
}
