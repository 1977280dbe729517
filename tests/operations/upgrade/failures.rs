//! Packages that must be refused, and programs that do not come up.

use std::fs;

use super::programs::{self, script};
use super::{Site, assert_says, command, found, refusal};
use crate::support::dev::TIMEOUT;
use crate::support::{KONTIKI, wait_for};

/// Where an ELF header names its architecture, and the number of s390x.
const MACHINE_OFFSET: usize = 18;
const S390: u8 = 22;

// xtask: guard
#[test]
fn an_unfit_package_and_a_dry_run_change_nothing() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.create_cluster("");
    let installed = programs::inode(first);
    let file = |name: &str| site.dir().join(name);

    let damaged = script(file("damaged"), "", "exit 1");
    fs::write(&damaged, "#!/bin/sh\n").unwrap();
    let unsigned = file("without-checksum");
    fs::write(&unsigned, "#!/bin/sh\n").unwrap();

    let foreign = file("foreign");
    let mut elf = fs::read("/bin/true").unwrap();
    elf[MACHINE_OFFSET] = S390;
    fs::write(&foreign, elf).unwrap();
    programs::write_checksum(&foreign);

    let older = script(
        file("older"),
        r#"s/"newestFormat":[0-9]*/"newestFormat":2/"#,
        "exit 1",
    );
    for (package, reason) in [
        (damaged, "the package is damaged"),
        (unsigned, "without --sha256, this needs"),
        (foreign, "first: the new program does not run on this"),
        (older, "first: its data has format 3, but"),
    ] {
        assert_says(&refusal(first, &command(&package, "")), reason);
        assert!(!programs::staging_dir(first).exists());
    }

    let fit = script(file("fit"), "", "exit 1");
    assert_says(
        &first.succeed(&command(&fit, "--dry-run")),
        "first: can run 0.",
    );
    assert!(!programs::staging_dir(first).exists());
    assert!(!first.succeed("kontiki backup list").contains("manual"));

    // The record of a server whose release lets plain backups go to S3.
    first.succeed(r#"echo '{"backup_s3": "s3://plain"}' >/var/lib/kontiki/server/backup.json"#);
    let strict = file("strict");
    fs::write(&strict, format!("#!/bin/sh\nexec '{KONTIKI}' \"$@\"\n")).unwrap();
    programs::write_checksum(&strict);
    assert_says(
        &refusal(first, &command(&strict, "")),
        "sends no unencrypted backups to s3://plain",
    );

    assert_eq!(programs::inode(first), installed);
    assert!(!first.logged("server").contains("upgrade: restarting"));
}

// xtask: guard
#[test]
fn a_machine_returns_to_the_old_program_by_itself() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    found(first, "first");
    let installed = programs::inode(first);

    // Nothing supervises `kontiki up` here, so the guard has to start it.
    let dying = script(site.dir().join("dying"), "", "exit 1");
    let printed = refusal(first, &command(&dying, ""));
    assert_says(&printed, "stopped at first: the new program has exited");
    assert_says(&printed, "It runs the old program again");
    assert_says(&first.succeed("kontiki backup list"), "manual");

    // The command is killed while the new program hangs.
    let hanging = script(
        site.dir().join("hanging"),
        "",
        "touch started; exec sleep 1000",
    );
    first.spawn("upgrade", &command(&hanging, "--timeout 6s"));
    wait_for("the trial", TIMEOUT, || {
        first.home().join("started").exists().then_some(())
    });
    first.kill("upgrade");

    first.await_status(1, |report| {
        let is_abandoned = report["problems"]
            .to_string()
            .contains("abandoned at first");
        is_abandoned && report["nodes"][0]["isReady"] == true
    });
    assert_eq!(programs::inode(first), installed);
    programs::assert_runs(first, &[], KONTIKI.as_ref());
    let printed = first.succeed(&command(&hanging, "--dry-run"));
    assert_says(
        &printed,
        "the last attempt has failed: nobody has confirmed",
    );
}

#[test]
fn an_unhealthy_cluster_is_not_touched() {
    let site = Site::boot(["first", "worker"]);
    let [first, worker] = &site.machines;
    worker.spawn_agent(&first.create_cluster("")[1]);
    first.await_node("worker");

    worker.stop("agent");
    first.await_status(1, |report| report["nodes"][0]["isReady"] == false);
    let release = script(site.dir().join("release"), "", "exit 1");
    let printed = refusal(first, &command(&release, ""));
    assert_says(
        &printed,
        "node worker is not ready. See `kontiki status`, or pass --skip worker",
    );
    assert!(!first.logged("server").contains("upgrade: restarting"));
}

#[test]
fn a_program_that_never_serves_is_given_up_with_the_reason() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.create_cluster("");

    // The program ignores the guard's signal too, so it has to be killed.
    let stuck = script(
        site.dir().join("stuck"),
        "",
        "trap '' USR2; exec sleep 1000",
    );
    let printed = refusal(first, &command(&stuck, "--timeout 6s"));
    assert_says(
        &printed,
        "not healthy after 6s: server first does not answer",
    );
    assert_says(&printed, "It runs the old program again");
    programs::assert_runs(first, &[], KONTIKI.as_ref());
}

#[test]
fn a_program_that_has_changed_the_data_format_stays_although_it_fails() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.create_cluster("");

    let migrate = "echo 999 > /var/lib/kontiki/server/format; exit 1";
    let migrating = script(site.dir().join("migrating"), "", migrate);
    let installed = programs::inode(first);
    first.spawn("upgrade", &command(&migrating, ""));

    wait_for("the installation", TIMEOUT, || {
        (programs::inode(first) != installed).then_some(())
    });
    assert_eq!(
        fs::read(first.program()).unwrap(),
        fs::read(migrating).unwrap()
    );
}
