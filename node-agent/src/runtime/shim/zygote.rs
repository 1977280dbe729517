//! The zygote: one process per agent, from which all its shims are forked.
//!
//! They share its relocated data and its libraries. A shim that executed the program would need
//! megabytes and milliseconds for its own.

use std::io;

use rustix::process::DumpableBehavior;

use super::{Shim, warn};
use crate::runtime::detach::take_agent;
use crate::runtime::sys::{self, SingleThreaded};

/// Forks shims until the agent is gone. The program must call it before it starts any thread.
///
/// Descriptor 0 is a socket, on which each message carries the listening socket and the log of a
/// new shim.
pub fn shim_main() -> ! {
    std::process::exit(exit_code(run()))
}

fn run() -> io::Result<()> {
    // A container that sees this process or a shim must not ptrace it or open its /proc/<pid>/fd
    // (CVE-2016-9962).
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;

    let agent = take_agent(c"kontiki-zygote")?;
    let proof = SingleThreaded::check()?;
    sys::ignore_ended_children();

    while let Some([listener, log]) = sys::receive_descriptors(&agent)? {
        let shim = || {
            rustix::stdio::dup2_stderr(log)?;
            Shim::new(listener)?.run()
        };
        sys::fork(&proof, || exit_code(shim()))?;
    }
    Ok(())
}

fn exit_code(result: io::Result<()>) -> i32 {
    result
        .inspect_err(|error| warn(format_args!("{error}")))
        .is_err()
        .into()
}
