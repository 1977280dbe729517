//! Runs the virtual machine. Its console goes to the terminal, and the last line reports the
//! result.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::process::{Failure, step};

/// Some virtual machines have a `/dev/kvm` that hangs. A working one boots in two seconds.
const KVM_BOOT_TIMEOUT: Duration = Duration::from_secs(8);

const PASSED: &str = "vm: passed";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    X86_64,
    /// Always emulated.
    Aarch64,
}

pub struct Machine<'a> {
    pub architecture: Architecture,
    /// Starts each line of its console, because machines may run side by side.
    pub label: &'a str,
    pub kernel: &'a Path,
    /// The arguments for the kernel's command line.
    pub arguments: &'a str,
    pub initramfs: Option<&'a Path>,
    pub disk: &'a Path,
    /// qemu's name for the disk's controller.
    pub controller: &'a str,
    /// The number of CPUs with KVM. An emulated machine has one.
    pub cpus: u32,
    pub minutes_max: u64,
}

/// Boots with KVM if it works, and with emulation otherwise.
pub fn run(machine: &Machine<'_>) -> Result<(), Failure> {
    let no_result = || Err(Failure::new("the virtual machine reported no result"));
    if machine.architecture == Architecture::Aarch64 {
        // The oldest core of 64-bit boards.
        let emulated = ["-machine", "virt", "-accel", "tcg", "-cpu", "cortex-a53"];
        return boot(machine, &emulated, None).unwrap_or_else(no_result);
    }

    let has_kvm = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/kvm")
        .is_ok();
    if has_kvm {
        let accelerated = [
            "-accel",
            "kvm",
            "-cpu",
            "host",
            "-smp",
            &machine.cpus.to_string(),
        ];
        if let Some(outcome) = boot(machine, &accelerated, Some(KVM_BOOT_TIMEOUT)) {
            return outcome;
        }
        step("KVM does not work here: emulating");
    }

    // No AVX, which is slow to emulate. With two CPUs, qemu 7.2 sometimes freezes the guest when
    // its kernel patches its own code, as it does when the first cgroup gets a CPU limit and when
    // the last one loses it.
    let emulated = ["-accel", "tcg", "-cpu", "Westmere,+rdrand", "-smp", "1"];
    boot(machine, &emulated, None).unwrap_or_else(no_result)
}

/// Returns `None` if the machine ended without a result, or had none after `time_limit`.
fn boot(
    machine: &Machine<'_>,
    accelerator: &[&str],
    time_limit: Option<Duration>,
) -> Option<Result<(), Failure>> {
    let (qemu, console) = match machine.architecture {
        Architecture::X86_64 => ("qemu-system-x86_64", "ttyS0"),
        Architecture::Aarch64 => ("qemu-system-aarch64", "ttyAMA0"),
    };

    // Kill the machine if this process dies.
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL", qemu])
        .args(accelerator)
        .args([
            "-m",
            "2048",
            "-nodefaults",
            "-nic",
            "none",
            "-display",
            "none",
        ])
        .args(["-no-reboot", "-serial", "stdio", "-append"])
        .arg(format!(
            "console={console} quiet panic=-1 mitigations=off cryptomgr.notests no_timer_check {}",
            machine.arguments
        ))
        .arg("-kernel")
        .arg(machine.kernel)
        .args(
            machine
                .initramfs
                .iter()
                .flat_map(|initramfs| [Path::new("-initrd"), initramfs]),
        )
        .args([
            "-device",
            &format!("{},drive=disk,serial=disk", machine.controller),
        ])
        .args([
            "-drive",
            &format!(
                "file={},format=raw,if=none,id=disk,cache=unsafe",
                machine.disk.display()
            ),
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    if time_limit.is_some() {
        // Errors of the KVM attempt are not interesting.
        command.stderr(Stdio::null());
    }

    match command.spawn() {
        Ok(child) => Running(child).watch(machine, time_limit),
        Err(error) => Some(Err(Failure::new(format!("cannot run qemu: {error}")))),
    }
}

/// Killed on drop.
struct Running(Child);

impl Running {
    fn watch(
        mut self,
        machine: &Machine<'_>,
        time_limit: Option<Duration>,
    ) -> Option<Result<(), Failure>> {
        let Machine {
            label,
            minutes_max: minutes,
            ..
        } = machine;
        let limit = Duration::from_secs(minutes * 60);
        let deadline = Instant::now() + limit;

        let lines = self.lines();
        let first = lines.recv_timeout(time_limit.unwrap_or(limit)).ok()?;
        println!("    {label}: {first}");

        let mut has_passed = false;
        loop {
            match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    println!("    {label}: {line}");
                    has_passed |= line == PASSED;
                }
                Err(RecvTimeoutError::Disconnected) if has_passed => return Some(Ok(())),
                Err(RecvTimeoutError::Disconnected) => {
                    return Some(Err(Failure::new("the test failed in the virtual machine")));
                }
                Err(RecvTimeoutError::Timeout) => {
                    return Some(Err(Failure::new(format!(
                        "the virtual machine was still running after {minutes} minutes"
                    ))));
                }
            }
        }
    }

    /// Reads the console line by line until the machine powers off.
    fn lines(&mut self) -> Receiver<String> {
        let (sender, lines) = channel();
        let console = self
            .0
            .stdout
            .take()
            .expect("invariant: the output is a pipe");
        thread::spawn(move || {
            for line in BufReader::new(console).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                if sender.send(line.trim_end_matches('\r').to_owned()).is_err() {
                    return;
                }
            }
        });
        lines
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Fails only if it has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
