//! Runs the node agent's suites on Debian 12's kernel, in virtual machines without a network.
//!
//! The agent supports Linux 6.1 with cgroups v2, while developers have newer kernels and may have
//! cgroups v1. The guest contains busybox, the test programs with their libraries and a few kernel
//! modules. Neither root nor KVM is needed.

pub mod guest;
pub mod kernel;
pub mod machine;
mod tools;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use self::kernel::Kernel;
use self::machine::{Architecture, Machine};
use self::tools::Tools;
use crate::process::{Failure, cache, output, step};
use crate::programs::{self, Program};
use crate::setup;
use crate::verdict::Verdict;

const SHIM: &str = "kontiki-shim";

/// `cargo xtask suite vm-test [--kernel DIR] [arguments of the test programs]`
pub fn test(rest: &[String]) -> Result<(), Failure> {
    let (kernel, rest) = match rest {
        [flag, directory, rest @ ..] if flag == "--kernel" => {
            (Some(PathBuf::from(directory)), rest)
        }
        _ => (None, rest),
    };

    setup::ensure(setup::VM)?;
    let kernel = match kernel {
        Some(directory) => Kernel::in_directory(&directory)?,
        None => Kernel::of_debian_12()?,
    };
    run(&kernel, rest)
}

/// Works like [`test()`], but skips machines whose package sources have no such kernel (Ubuntu,
/// other Debian releases).
pub fn test_where_possible() -> Result<Verdict, Failure> {
    if std::env::consts::ARCH != "x86_64" {
        return Ok(Verdict::Skipped("it needs an x86-64 machine".to_owned()));
    }
    let kernel = match Kernel::of_debian_12() {
        Ok(kernel) => kernel,
        Err(failure) => return Ok(Verdict::Skipped(failure.to_string())),
    };
    setup::ensure(setup::VM)?;
    run(&kernel, &[]).map(|()| Verdict::Passed)
}

/// Each suite gets a machine of its own, so that emulated ones use all cores.
fn run(kernel: &Kernel, arguments: &[String]) -> Result<(), Failure> {
    let (suites, shims): (Vec<_>, Vec<_>) =
        build()?.into_iter().partition(|program| program.is_test);
    step(&format!("virtual machines: Linux {}", kernel.version));
    let scratch = Scratch::new(&cache().join("vm"))?;
    let tools = Tools::unpack()?;

    // The guest has no runc to compare hooks with.
    let arguments = &[arguments, &["--skip=hooks::generated_".to_owned()]].concat();

    let run_suite = |suite: &Program| {
        let programs: Vec<_> = shims.iter().chain([suite]).collect();
        let guest = guest::make(
            &scratch.0.join(&suite.name),
            kernel,
            Path::new(guest::BUSYBOX),
            |root| {
                tools.add_to(root, kernel)?;
                guest::fill_suites(root, &programs, arguments)
            },
        )?;
        machine::run(&Machine {
            architecture: Architecture::X86_64,
            label: &suite.name,
            kernel: &kernel.image,
            arguments: "",
            initramfs: Some(&guest.initramfs),
            controller: "virtio-blk-pci",
            cpus: 2,
            disk: &guest.disk,
            minutes_max: 15,
        })
    };

    let taken = AtomicUsize::new(0);
    let lane = || {
        let own = std::iter::from_fn(|| suites.get(taken.fetch_add(1, Ordering::Relaxed)));
        own.filter_map(|suite| {
            run_suite(suite)
                .err()
                .map(|why| format!("{}: {why}", suite.name))
        })
        .collect::<Vec<_>>()
    };

    let failures = thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let lanes: Vec<_> = (0..cores).map(|_| scope.spawn(lane)).collect();
        lanes
            .into_iter()
            .flat_map(|lane| lane.join().expect("running a machine does not panic"))
            .collect::<Vec<_>>()
    });
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(failures.join("\n")))
    }
}

/// Builds the agent's suites and the shim that they start.
fn build() -> Result<Vec<Program>, Failure> {
    step("building the node agent's suites");
    let mut programs = programs::build()?;
    // Binaries have an empty test suite.
    programs.retain(|program| {
        program.package == Path::new("node-agent") && program.is_test != (program.name == SHIM)
    });
    Ok(programs)
}

/// A directory that is removed on drop.
pub(super) struct Scratch(pub PathBuf);

impl Scratch {
    /// Creates it below `parent`, and removes those of processes that were killed.
    pub fn new(parent: &Path) -> Result<Self, Failure> {
        let own = std::process::id();
        for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
            let process = entry.file_name().to_string_lossy().parse::<u32>();
            if process.is_ok_and(|id| id == own || !Path::new(&format!("/proc/{id}")).exists()) {
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }

        let path = parent.join(own.to_string());
        std::fs::create_dir_all(&path)
            .map_err(|e| Failure::new(format!("cannot create {}: {e}", path.display())))?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs a command that must succeed, without its output.
pub(super) fn quietly(command: &mut Command) -> Result<(), Failure> {
    output(command).map(drop)
}
