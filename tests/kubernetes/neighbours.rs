//! Nodes beside the real programs of Debian 13. `cargo xtask neighbour-test` runs these tests.
//!
//! xtask: on-request, uses neighbours

mod firewalls;
mod nginx;

use crate::support::machines::Machine;

const ROOT: &str = "/run/debian";

/// Debian's programs, in the network and among the processes of a machine.
struct Debian<'a>(&'a Machine);

impl<'a> Debian<'a> {
    /// The cached tree is only the lower layer, so it stays as it is.
    fn install(machine: &'a Machine) -> Self {
        let tree = std::env::var("KONTIKI_NEIGHBOURS").expect("run `cargo xtask neighbour-test`");
        machine.succeed(&format!(
            "set -e; mkdir {ROOT} {ROOT}.upper {ROOT}.work
            mount -t overlay -o 'lowerdir={tree},upperdir={ROOT}.upper,workdir={ROOT}.work' overlay {ROOT}
            for kernel in dev proc sys; do mount --rbind /$kernel {ROOT}/$kernel; done
            mount -t tmpfs tmpfs {ROOT}/run"
        ));
        Self(machine)
    }

    fn line(script: &str) -> String {
        let script = script.replace('\'', r"'\''");
        format!("chroot {ROOT} env PATH=/usr/sbin:/usr/bin bash -ec '{script}'")
    }

    #[track_caller]
    fn succeed(&self, script: &str) -> String {
        self.0.succeed(&Self::line(script))
    }

    fn succeeds(&self, script: &str) -> bool {
        self.0.run(&Self::line(script)).status.success()
    }

    fn spawn(&self, name: &str, command: &str) {
        self.0.spawn(name, &Self::line(&format!("exec {command}")));
    }
}
