//! The machine that packages are for, and the tools that handle its programs.

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;

use crate::aarch64;
use crate::process::{Failure, output};
use crate::setup::{self, Needs};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Host,
    /// The program is cross-compiled from a machine of another architecture.
    Aarch64,
}

impl Target {
    pub fn named(triple: &str) -> Result<Self, Failure> {
        let host = format!("{ARCH}-unknown-linux-gnu");
        match triple {
            _ if triple == host => Ok(Self::Host),
            aarch64::TARGET => Ok(Self::Aarch64),
            _ => Err(Failure::new(format!(
                "cannot build for {triple}: the targets are this machine's and {}",
                aarch64::TARGET
            ))),
        }
    }

    pub fn needs(self) -> Needs {
        match self {
            Self::Host => setup::BUILD,
            Self::Aarch64 => setup::CROSS_BUILD,
        }
    }

    /// Where its packages go, in cargo's target directory.
    pub fn directory(self) -> &'static str {
        match self {
            Self::Host => "dist",
            Self::Aarch64 => "dist-aarch64",
        }
    }

    /// Returns the architecture as `uname -m` prints it.
    pub fn architecture(self) -> &'static str {
        match self {
            Self::Host => ARCH,
            Self::Aarch64 => "aarch64",
        }
    }

    pub fn debian_architecture(self) -> Result<String, Failure> {
        match self {
            Self::Host => output(Command::new("dpkg").arg("--print-architecture"))
                .map(|name| name.trim().to_owned()),
            Self::Aarch64 => Ok("arm64".to_owned()),
        }
    }

    /// One of binutils.
    pub fn tool(self, name: &str) -> Command {
        match self {
            Self::Host => Command::new(name),
            Self::Aarch64 => Command::new(format!("{}{name}", aarch64::TOOL_PREFIX)),
        }
    }

    /// Runs one of its programs on this machine.
    pub fn runner(self, program: &Path) -> Command {
        match self {
            Self::Host => Command::new(program),
            Self::Aarch64 => {
                let mut qemu = Command::new("qemu-aarch64");
                qemu.args(["-L", aarch64::SYSROOT]).arg(program);
                qemu
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_triple_of_this_machine_needs_no_cross_compiler() {
        let own = Target::named(&format!("{ARCH}-unknown-linux-gnu"));
        assert_eq!(own.ok(), Some(Target::Host));

        let other = Target::named("riscv64gc-unknown-linux-gnu").err().unwrap();
        assert!(other.to_string().contains("cannot build for riscv64gc"));
    }
}
