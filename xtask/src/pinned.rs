//! The programs whose version the tests depend on, the same on every distribution.
//!
//! They come from stable releases of Debian, in which a package keeps its upstream version.
//! debootstrap downloads them and checks them against the release's signed checksums; unlike apt it
//! runs anywhere. Nothing is installed: the programs go to [`tools`], where the demonstration and
//! the tests look first. Those that Debian lacks come from conda-forge.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, create_dir, entries, on_path, run, step, tools};
use crate::rootfs;

/// Programs of one release of Debian.
pub struct Release {
    suite: &'static str,
    programs: &'static [Pinned],
}

struct Pinned {
    package: &'static str,
    /// The name in the package's `usr/bin`.
    file: &'static str,
    /// The name in [`tools`].
    name: &'static str,
}

/// The version of etcd that the slow tier and `cargo xtask bench` build from its Go module.
pub const CURRENT_ETCD: &str = "3.7.5";

/// kubectl 1.32.
pub const DEBIAN_13: Release = Release {
    suite: "trixie",
    programs: &[Pinned {
        package: "kubectl",
        file: "kubectl",
        name: "kubectl",
    }],
};

/// kubectl 1.20, etcd 3.4 and the image registry 2.8.
pub const DEBIAN_12: Release = Release {
    suite: "bookworm",
    programs: &[
        Pinned {
            package: "kubernetes-client",
            file: "kubectl",
            name: "kubectl.1.20",
        },
        Pinned {
            package: "etcd-server",
            file: "etcd",
            name: "etcd",
        },
        Pinned {
            package: "etcd-client",
            file: "etcdctl",
            name: "etcdctl",
        },
        Pinned {
            package: "docker-registry",
            file: "docker-registry",
            name: "docker-registry",
        },
    ],
};

/// containerd 1.6.
pub const CONTAINERD: Release = Release {
    suite: "bookworm",
    programs: &[
        Pinned {
            package: "containerd",
            file: "containerd",
            name: "containerd",
        },
        Pinned {
            package: "containerd",
            file: "containerd-shim-runc-v2",
            name: "containerd-shim-runc-v2",
        },
        Pinned {
            package: "containerd",
            file: "ctr",
            name: "ctr",
        },
    ],
};

/// etcd 3.5, with `etcdutl`. Debian 12's etcd has no such program.
pub const ETCD_3_5: Release = Release {
    suite: "trixie",
    programs: &[
        Pinned {
            package: "etcd-server",
            file: "etcd",
            name: "etcd.3.5",
        },
        Pinned {
            package: "etcd-server",
            file: "etcdutl",
            name: "etcdutl.3.5",
        },
        Pinned {
            package: "etcd-client",
            file: "etcdctl",
            name: "etcdctl.3.5",
        },
    ],
};

/// For `cargo xtask suite add-ons`, on conda-forge.
pub const HELM: &str = "kubernetes-helm=4.1.3";
pub const PROMETHEUS: &str = "prometheus=2.34.0";
pub const TRAEFIK: &str = "traefik=3.6.12";

/// For `cargo xtask suite kubeadm-test`, on conda-forge.
pub const COREDNS: &str = "coredns=1.8.4";

/// kubelet, kube-proxy and kubeadm, on conda-forge.
pub const KUBELET: &str = "kubernetes-node=1.34.3";
/// The release of the image in `examples/visits-backup`.
pub const RESTIC: &str = "restic=0.18.1";
/// The control plane of the same release.
pub const KUBERNETES_SERVER: &str = "kubernetes-server=1.34.3";
/// The releases that the cluster of `kubeadm-test` has run before.
pub(crate) const KUBERNETES_OLDEST: &str = "kubernetes-server=1.21.2";
pub(crate) const KUBERNETES_PREVIOUS: &str = "kubernetes-server=1.33.4";

/// Installs a package unless its `program` exists in the cache. Returns the directory of its
/// programs.
pub fn from_conda_forge(package: &str, program: &str) -> Result<PathBuf, Failure> {
    let prefix = cache().join(package.replace('=', "-"));
    if !prefix.join("bin").join(program).is_file() {
        let micromamba = on_path("micromamba")
            .ok_or_else(|| Failure::new(format!("{package} needs micromamba")))?;
        step(&format!("installing {package} (once per machine)"));

        let mut command = Command::new(micromamba);
        command.args([
            "create",
            "--yes",
            "--quiet",
            "--channel",
            "conda-forge",
            "--prefix",
        ]);
        run(command.arg(&prefix).arg(package))?;
    }
    Ok(prefix.join("bin"))
}

impl Release {
    /// Downloads the programs that are missing.
    pub fn ensure(&self) -> Result<(), Failure> {
        let missing: Vec<_> = self
            .programs
            .iter()
            .filter(|program| !tools().join(program.name).is_file())
            .collect();
        if missing.is_empty() {
            return Ok(());
        }

        let mut packages: Vec<_> = missing.iter().map(|program| program.package).collect();
        packages.dedup();
        step(&format!(
            "downloading {} of Debian {} (once per machine)",
            packages.join(", "),
            self.suite
        ));

        create_dir(&tools())?;
        let scratch = tools().with_extension(std::process::id().to_string());
        let options = [
            "--download-only",
            "--no-resolve-deps",
            &format!("--include={}", packages.join(",")),
        ];
        let result = rootfs::debootstrap(&options, self.suite, &scratch).and_then(|()| {
            missing
                .iter()
                .try_for_each(|program| program.unpack(&scratch))
        });
        let _ = fs::remove_dir_all(&scratch);
        result
    }
}

impl Pinned {
    fn unpack(&self, scratch: &Path) -> Result<(), Failure> {
        let prefix = format!("{}_", self.package);
        let package = entries(&scratch.join("var/cache/apt/archives"))?
            .into_iter()
            .find(|path| {
                path.file_name()
                    .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
            })
            .ok_or_else(|| {
                Failure::new(format!("debootstrap has not downloaded {}", self.package))
            })?;

        let file = format!("./usr/bin/{}", self.file);
        run(Command::new("ar")
            .current_dir(scratch)
            .arg("x")
            .arg(package)
            .arg("data.tar.xz"))?;
        run(Command::new("tar").current_dir(scratch).args([
            "--extract",
            "--file=data.tar.xz",
            &file,
        ]))?;

        fs::rename(scratch.join(file), tools().join(self.name)).map_err(|error| {
            Failure::new(format!(
                "cannot move {} to {}: {error}",
                self.name,
                tools().display()
            ))
        })
    }
}
