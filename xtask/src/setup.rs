//! Installs missing packages as root on Debian and Ubuntu, and names them all at once elsewhere.

mod advice;
mod probes;

use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use self::advice::Distribution;
use crate::pinned::{self, DEBIAN_12, DEBIAN_13, Release};
use crate::process::{Failure, cache, create_dir, entries, is_ci, on_path, run, step};

/// How long a terminal shows which packages will be installed.
const NOTICE: Duration = Duration::from_secs(10);

/// What a command needs from the distribution, and which pinned programs.
#[derive(Clone, Copy)]
pub struct Needs {
    packages: &'static [&'static [Need]],
    pinned: &'static [Release],
}

/// Needed to compile.
pub const BUILD: Needs = Needs {
    packages: &[COMPILERS],
    pinned: &[],
};
/// Needed to test the packages.
pub const PACKAGES: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP],
    pinned: &[],
};
/// Needed to run a pod with a tarball.
pub const TARBALL: Needs = Needs {
    packages: &[BOOTSTRAP, &[IP]],
    pinned: &[DEBIAN_13],
};
/// Needed for the tests of both tiers.
pub const TESTS: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, TEST_TOOLS],
    pinned: &[DEBIAN_13, DEBIAN_12],
};
/// Needed for the test suite of the `etcd-client` crate.
pub const ETCD_CLIENT: Needs = Needs {
    packages: &[PROTOC],
    pinned: &[],
};
/// Needed for the Python clients.
pub const PYTHON: Needs = Needs {
    packages: &[&[VENV]],
    pinned: &[],
};
/// Needed for the Java clients.
pub const JAVA: Needs = Needs {
    packages: &[&[
        Need {
            what: "a JDK",
            package: "default-jdk-headless",
            sign: Sign::Program("javac"),
        },
        Need {
            what: "Maven",
            package: "maven",
            sign: Sign::Program("mvn"),
        },
    ]],
    pinned: &[],
};
/// Needed to check the model of Raft.
pub const MODEL: Needs = Needs {
    packages: &[
        COMPILERS,
        &[Need {
            what: "spin",
            package: "spin",
            sign: Sign::Program("spin"),
        }],
    ],
    pinned: &[],
};
/// Needed to lint shell scripts.
pub const SHELL_LINTS: Needs = Needs {
    packages: &[&[Need {
        what: "shellcheck",
        package: "shellcheck",
        sign: Sign::Program("shellcheck"),
    }]],
    pinned: &[],
};
/// Needed to check the web view's script.
pub const NPM: Needs = Needs {
    packages: &[&[Need {
        what: "npm",
        package: "npm",
        sign: Sign::Program("npm"),
    }]],
    pinned: &[],
};
/// Needed to test the web view.
pub const BROWSER: Needs = Needs {
    packages: &[&[Need {
        what: "Chromium",
        package: "chromium",
        sign: Sign::File("/usr/bin/chromium"),
    }]],
    pinned: &[],
};
/// Needed for `vm-test`.
pub const VM: Needs = Needs {
    packages: &[COMPILERS, &[BUSYBOX, QEMU, MKE2FS, IP]],
    pinned: &[],
};
/// Needed for `systemd-test`.
pub const SYSTEMD: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[BUSYBOX, QEMU, MKE2FS]],
    pinned: &[DEBIAN_13],
};
/// Needed to pack a release for aarch64 on another machine.
pub const CROSS_BUILD: Needs = Needs {
    packages: &[
        COMPILERS,
        &[
            Need {
                what: "a C++ compiler for aarch64",
                package: "g++-aarch64-linux-gnu",
                sign: Sign::Program("aarch64-linux-gnu-g++"),
            },
            Need {
                what: "qemu (runs the program for its man pages)",
                package: "qemu-user",
                sign: Sign::Program("qemu-aarch64"),
            },
        ],
    ],
    pinned: &[],
};
/// Needed for `aarch64-test`.
pub const AARCH64_VM: Needs = Needs {
    packages: &[
        BOOTSTRAP,
        &[
            BUSYBOX,
            MKE2FS,
            Need {
                what: "qemu (a virtual machine for aarch64)",
                package: "qemu-system-arm",
                sign: Sign::Program("qemu-system-aarch64"),
            },
        ],
    ],
    pinned: &[],
};
/// Needed for `containerd-test`.
pub const CONTAINERD: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[BUSYBOX, IP, RUNC, VENV]],
    pinned: &[DEBIAN_13, pinned::CONTAINERD],
};
/// Needed for `pod-test`.
pub const PODS: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, TEST_TOOLS, &[VENV]],
    pinned: &[DEBIAN_13, DEBIAN_12, pinned::CONTAINERD],
};
/// Needed for `kubeadm-test`.
pub const KUBEADM: Needs = Needs {
    packages: TESTS.packages,
    pinned: &[DEBIAN_13, pinned::CONTAINERD, pinned::ETCD_3_5],
};
/// Needed for `s3-test`.
pub const S3: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[IP]],
    pinned: &[DEBIAN_13],
};
/// Needed for `conformance` and `integration`.
pub const CONFORMANCE: Needs = Needs {
    packages: &[COMPILERS, &[IP, MKE2FS, VENV]],
    pinned: &[],
};
/// Needed for `soak`.
pub const SOAK: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[BUSYBOX, IP, NFT, VENV]],
    pinned: &[DEBIAN_13],
};
/// Needed for `verify` and `calibrate`.
pub const VERIFY: Needs = Needs {
    packages: &[COMPILERS, &[IP, NFT]],
    pinned: &[],
};
/// Needed for all tests but those in the virtual machine.
pub const ALL: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, TEST_TOOLS, PROTOC, &[VENV]],
    pinned: TESTS.pinned,
};

/// A requirement, the package that provides it on Debian and Ubuntu, and how to detect it.
struct Need {
    what: &'static str,
    package: &'static str,
    sign: Sign,
}

enum Sign {
    Program(&'static str),
    File(&'static str),
    Check(fn() -> bool),
}

const COMPILERS: &[Need] = &[
    Need {
        what: "a C++ compiler",
        package: "g++",
        sign: Sign::Check(probes::has_cpp_compiler),
    },
    Need {
        what: "make",
        package: "make",
        sign: Sign::Program("make"),
    },
    Need {
        what: "libclang (RocksDB's bindings)",
        package: "libclang-dev",
        sign: Sign::Check(probes::has_libclang),
    },
];
const BOOTSTRAP: &[Need] = &[
    Need {
        what: "debootstrap (the debian image, kubectl)",
        package: "debootstrap",
        sign: Sign::Program("debootstrap"),
    },
    Need {
        what: "Debian's signing keys",
        package: "debian-archive-keyring",
        sign: Sign::Check(probes::has_debians_keys),
    },
    Need {
        what: "xz (unpacks Debian's packages)",
        package: "xz-utils",
        sign: Sign::Program("xz"),
    },
];
const KUBECTL: Need = Need {
    what: "kubectl, or debootstrap to download it",
    package: "debootstrap debian-archive-keyring xz-utils",
    sign: Sign::Check(|| on_path("kubectl").is_some() || probes::can_bootstrap()),
};
const TEST_TOOLS: &[Need] = &[
    BUSYBOX,
    MKE2FS,
    Need {
        what: "newuidmap",
        package: "uidmap",
        sign: Sign::Program("newuidmap"),
    },
    Need {
        what: "slirp4netns",
        package: "slirp4netns",
        sign: Sign::Program("slirp4netns"),
    },
    Need {
        what: "kill and ps",
        package: "procps",
        sign: Sign::Program("ps"),
    },
    Need {
        what: "Python (generates the controllers' stories)",
        package: "python3",
        sign: Sign::Program("python3"),
    },
    Need {
        what: "git",
        package: "git",
        sign: Sign::Program("git"),
    },
    Need {
        what: "curl",
        package: "curl",
        sign: Sign::Program("curl"),
    },
    IP,
    NFT,
    Need {
        what: "iptables (Docker's and ufw's rules)",
        package: "iptables",
        sign: Sign::Program("iptables-nft"),
    },
    Need {
        what: "CNI plugins",
        package: "containernetworking-plugins",
        sign: Sign::Check(probes::has_cni_plugins),
    },
    RUNC,
    Need {
        what: "crun",
        package: "crun",
        sign: Sign::Program("crun"),
    },
    Need {
        what: "buildah (builds images)",
        package: "buildah",
        sign: Sign::Program("buildah"),
    },
    Need {
        what: "skopeo (pushes images)",
        package: "skopeo",
        sign: Sign::Program("skopeo"),
    },
    Need {
        what: "openssl (signs images)",
        package: "openssl",
        sign: Sign::Program("openssl"),
    },
    // `redis-check-rdb` is the server under another name. The package `redis-server` would start a
    // service.
    Need {
        what: "Redis (the guestbook's database)",
        package: "redis-tools",
        sign: Sign::Program("redis-check-rdb"),
    },
];
const PROTOC: &[Need] = &[
    Need {
        what: "protoc (builds etcd-client's tests)",
        package: "protobuf-compiler",
        sign: Sign::Program("protoc"),
    },
    Need {
        what: "protoc's own messages",
        package: "libprotobuf-dev",
        sign: Sign::File("/usr/include/google/protobuf/descriptor.proto"),
    },
];
const BUSYBOX: Need = Need {
    what: "a static busybox (the small test image)",
    package: "busybox-static",
    sign: Sign::Check(probes::has_static_busybox),
};
const NFT: Need = Need {
    what: "nft (reads the rules, and drops packets between machines)",
    package: "nftables",
    sign: Sign::Program("nft"),
};
const IP: Need = Need {
    what: "ip (separate networks for tests and machines)",
    package: "iproute2",
    sign: Sign::Program("ip"),
};
const RUNC: Need = Need {
    what: "runc",
    package: "runc",
    sign: Sign::Program("runc"),
};
const MKE2FS: Need = Need {
    what: "mke2fs (disks of the virtual machine and of the benchmark)",
    package: "e2fsprogs",
    sign: Sign::File("/sbin/mke2fs"),
};
const QEMU: Need = Need {
    what: "qemu (virtual machines with Debian's kernels)",
    package: "qemu-system-x86",
    sign: Sign::Program("qemu-system-x86_64"),
};
const VENV: Need = Need {
    what: "Python with venv (runs Python clients)",
    package: "python3-venv",
    sign: Sign::Check(probes::has_venv),
};

/// Installs what is missing.
pub fn ensure(needs: Needs) -> Result<(), Failure> {
    install(needs.packages, None)?;
    needs.pinned.iter().try_for_each(Release::ensure)
}

/// [`ensure`] for the demonstration, which takes any kubectl.
pub fn ensure_demo() -> Result<(), Failure> {
    // Said now, and not after the build.
    if let Some(obstacle) = probes::overlayfs_obstacle(&[&std::env::temp_dir()]) {
        return Err(Failure::new(obstacle));
    }

    install(&[COMPILERS, &[KUBECTL]], user_namespace_ban())?;
    if on_path("kubectl").is_none() {
        DEBIAN_13.ensure()?;
    }
    Ok(())
}

/// [`ensure`] for the tests. Where nothing can be installed, only the compilers are required, and
/// the tests that need more are skipped.
pub fn ensure_tests() -> Result<(), Failure> {
    if let Some(obstacle) = obstacle_to_pods() {
        step(&format!("some tests will be skipped, because {obstacle}"));
    }
    if can_install() || is_ci() {
        return ensure(TESTS);
    }

    ensure(BUILD)?;
    for release in TESTS.pinned.iter().filter(|_| probes::can_bootstrap()) {
        if let Err(failure) = release.ensure() {
            eprintln!("xtask: warning: {failure}");
        }
    }

    let missing = unmet(TESTS.packages);
    if !missing.is_empty() {
        let advice = Distribution::here().advice(&missing, None);
        step(&format!("some tests will be skipped, because {advice}"));
    }
    Ok(())
}

/// Debian's names of the packages that a test can need.
pub fn test_packages() -> impl Iterator<Item = &'static str> {
    TEST_TOOLS.iter().map(|need| need.package)
}

pub fn missing_test_packages() -> Vec<&'static str> {
    let missing = unmet(&[TEST_TOOLS]);
    missing.iter().map(|need| need.package).collect()
}

/// Tests keep their nodes in both directories.
pub fn obstacle_to_pods() -> Option<String> {
    probes::overlayfs_obstacle(&[&std::env::temp_dir(), Path::new("/var/tmp")])
}

fn can_install() -> bool {
    is_root() && on_path("apt-get").is_some()
}

/// Root needs no user namespace.
pub fn user_namespace_ban() -> Option<String> {
    probes::user_namespace_ban().filter(|_| !is_root())
}

fn unmet<'a>(needs: &[&'a [Need]]) -> Vec<&'a Need> {
    let all = needs.iter().copied().flatten();
    all.filter(|need| !need.is_met()).collect()
}

/// `sysctl` is a setting that is missing too.
fn install(needs: &[&[Need]], sysctl: Option<String>) -> Result<(), Failure> {
    let missing = unmet(needs);
    if missing.is_empty() && sysctl.is_none() {
        return Ok(());
    }
    if !can_install() {
        return Err(Failure::new(
            Distribution::here().advice(&missing, sysctl.as_deref()),
        ));
    }

    for need in &missing {
        step(&format!(
            "missing: {} (package {})",
            need.what, need.package
        ));
    }
    let packages: Vec<&str> = missing
        .iter()
        .flat_map(|need| need.package.split(' '))
        .collect();
    announce_installation();

    update_package_lists()?;
    run(apt_get()
        .args(["--quiet", "--yes", "--no-install-recommends"])
        // By default, apt also upgrades the packages that have the same source.
        .args(["--option", "APT::Get::Upgrade-By-Source-Package=false"])
        .arg("install")
        .args(&packages))?;
    match missing.iter().find(|need| !need.is_met()) {
        None => Ok(()),
        Some(need) => Err(Failure::new(format!(
            "{} is still missing after installing {}",
            need.what, need.package
        ))),
    }
}

/// Gives a person the time to refuse.
fn announce_installation() {
    step("these packages will be installed on this machine with apt-get, and stay");
    if io::stdin().is_terminal() {
        step(&format!("press Ctrl-C within {NOTICE:?} to prevent that"));
        std::thread::sleep(NOTICE);
    }
}

impl Need {
    fn is_met(&self) -> bool {
        match self.sign {
            Sign::Program(name) => on_path(name).is_some(),
            Sign::File(path) => Path::new(path).is_file(),
            Sign::Check(check) => check(),
        }
    }
}

/// Updates apt's package lists. Only root may; others can download the packages that are already
/// known.
pub fn update_package_lists() -> Result<(), Failure> {
    match on_path("apt-get") {
        None => Err(Failure::new("this machine has no apt-get")),
        Some(_) if is_root() => run(apt_get().args(["--quiet", "update"])),
        Some(_) => Ok(()),
    }
}

/// Downloads a package and unpacks it below `root` without installing it.
pub fn unpack_package(package: &str, root: &Path) -> Result<(), Failure> {
    let downloads = cache().join("packages");
    create_dir(&downloads)?;
    create_dir(root)?;
    run(apt_get()
        .current_dir(&downloads)
        .args(["--quiet", "download", package]))?;

    let prefix = format!("{package}_");
    let file = entries(&downloads)?
        .into_iter()
        .find(|path| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
        })
        .ok_or_else(|| Failure::new(format!("apt-get download {package} left no file")))?;
    run(Command::new("dpkg").arg("-x").arg(&file).arg(root))
}

fn apt_get() -> Command {
    let mut command = Command::new("apt-get");
    command
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null());
    command
}

pub fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|meta| std::os::unix::fs::MetadataExt::uid(&meta) == 0)
}
