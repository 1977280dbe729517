//! Takes the data of `examples/visits` through S3 to a new cluster, as `docs/guide/application.md`
//! says. `cargo xtask s3-test` provides restic and SeaweedFS.
//!
//! xtask: on-request, uses restic

use std::path::{Path, PathBuf};
use std::slice;

use super::visits::visit;
use crate::support::dev::TIMEOUT;
use crate::support::images::image_of;
use crate::support::machines::{Machine, Network};
use crate::support::visits::{commands, deploy};
use crate::support::{client, text, wait_for};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "id", "secretKey": "not-a-secret"}]}]}"#;

#[test]
fn the_count_goes_on_in_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [s3, old, new] =
        ["s3", "old", "new"].map(|name| Machine::boot(&mut network, dir.path(), name));
    start_s3(&s3);
    // restic needs the dynamic loader, which `ldd` names only for a program with libraries.
    let restic = [
        ("restic", program("KONTIKI_RESTIC", "restic")),
        ("env", client("env")),
    ];
    let restic = image_of(dir.path(), &["restic/restic:0.18.1"], &restic);

    start_cluster(&old, "old", &restic, &s3);
    deploy(slice::from_ref(&old));
    let saved_count = (0..3).map(|_| visit(&old, &old)).max().unwrap();
    let saved = old.run("kontiki backup save");
    assert!(
        text(&saved.stderr).contains("default/data-database-0"),
        "{saved:?}"
    );
    old.succeed(&commands("Back up the data"));

    start_cluster(&new, "new", &restic, &s3);
    new.succeed(&commands("Restore the data"));
    deploy(slice::from_ref(&new));

    assert_eq!(visit(&new, &new), saved_count + 1);
}

fn program(variable: &str, name: &str) -> PathBuf {
    PathBuf::from(std::env::var_os(variable).expect(variable)).join(name)
}

fn start_s3(machine: &Machine) {
    let weed = program("KONTIKI_SEAWEEDFS", "weed");
    let weed = weed.display();
    let address = &machine.address;
    std::fs::write(machine.home().join("s3.json"), IDENTITIES).unwrap();
    machine.spawn(
        "s3",
        &format!(
            "{weed} server -dir . -ip {address} -s3 -s3.config s3.json -master.telemetry=false \
             -master.volumeSizeLimitMB 64 -volume.max 30 -volume.minFreeSpace 0"
        ),
    );

    let create = format!(
        "echo 's3.bucket.create -name backups' | {weed} shell -master {address}:9333 && \
         curl --silent --noproxy '*' http://{address}:8333"
    );
    wait_for("a bucket", TIMEOUT, || {
        machine.run(&create).status.success().then_some(())
    });
}

fn start_cluster(machine: &Machine, name: &str, restic: &Path, s3: &Machine) {
    machine.spawn_up(&format!(
        "kontiki up --image restic/restic:0.18.1={}",
        restic.display()
    ));
    machine.join_commands("up");
    machine.await_node(name);

    let examples = std::fs::canonicalize("examples").unwrap();
    std::os::unix::fs::symlink(examples, machine.home().join("examples")).unwrap();
    let settings = format!(
        "RESTIC_REPOSITORY=s3:http://{}:8333/backups/visits\nRESTIC_PASSWORD=horse\n\
         AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=not-a-secret\n",
        s3.address
    );
    std::fs::write(machine.home().join("restic.env"), settings).unwrap();
}
