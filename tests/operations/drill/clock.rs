//! A wall clock for one machine's commands. Time namespaces shift only the monotonic clocks, so a
//! preloaded library does it. The kernel, pods and static programs keep the real time.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::support::machines::Machine;
use crate::support::succeed;

/// More than certificates are backdated.
pub const ERROR_S: i64 = 3 * 24 * 3600;

const OFFSET_FILE: &str = "clock-offset";

pub fn install(machine: &mut Machine) {
    let offset = machine.home().join(OFFSET_FILE);
    let source = machine.home().join("clock.c");
    std::fs::write(&offset, 0_i64.to_ne_bytes()).unwrap();
    std::fs::write(&source, include_str!("clock.c")).unwrap();

    let library = source.with_extension("so");
    succeed(
        Command::new("cc")
            .arg(format!("-DOFFSET_FILE=\"{}\"", offset.display()))
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg("-ldl"),
    );
    machine.preload = Some(library);
}

/// Sets the clock, also for the processes that run already.
pub fn set(machine: &Machine, offset_s: i64) {
    // In place, because they have mapped the file.
    let file = File::options()
        .write(true)
        .open(machine.home().join(OFFSET_FILE));
    file.unwrap()
        .write_all_at(&offset_s.to_ne_bytes(), 0)
        .unwrap();

    let shown_s: i64 = machine.succeed("date +%s").trim().parse().unwrap();
    let real_s = UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    assert!(
        (shown_s - real_s - offset_s).abs() < ERROR_S / 2,
        "the clock has not moved"
    );

    let libraries = machine.succeed("ldd $(command -v kontiki) || true");
    assert!(
        libraries.contains("clock.so"),
        "a wrong clock needs a dynamically linked program"
    );
}
