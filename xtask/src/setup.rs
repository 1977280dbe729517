//! Installs missing packages as root on Debian and Ubuntu, and names them elsewhere.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::pinned::{self, DEBIAN_12, DEBIAN_13, Release};
use crate::process::{Failure, cache, create_dir, entries, on_path, run, step};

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
/// Needed for the demonstration.
pub const DEMO: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP],
    pinned: &[DEBIAN_13],
};
pub const DEMO_WITHOUT_ROOT: Needs = Needs {
    packages: &[COMPILERS],
    pinned: &[DEBIAN_13],
};
/// Needed to test the packages.
pub const PACKAGES: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP],
    pinned: &[],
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
    packages: &[COMPILERS, &[BUSYBOX, QEMU, MKE2FS]],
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
/// Needed for `s3-test`.
pub const S3: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[IP]],
    pinned: &[DEBIAN_13],
};
/// Needed for `conformance`.
pub const CONFORMANCE: Needs = Needs {
    packages: &[COMPILERS, &[IP, MKE2FS, VENV]],
    pinned: &[],
};
/// Needed for `soak`.
pub const SOAK: Needs = Needs {
    packages: &[COMPILERS, BOOTSTRAP, &[BUSYBOX, IP, NFT, VENV]],
    pinned: &[DEBIAN_13],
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
        sign: Sign::Program("g++"),
    },
    Need {
        what: "make",
        package: "make",
        sign: Sign::Program("make"),
    },
    Need {
        what: "libclang (RocksDB's bindings)",
        package: "libclang-dev",
        sign: Sign::Check(has_libclang),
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
        sign: Sign::Check(has_debians_keys),
    },
    Need {
        what: "xz (unpacks Debian's packages)",
        package: "xz-utils",
        sign: Sign::Program("xz"),
    },
];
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
        what: "curl",
        package: "curl",
        sign: Sign::Program("curl"),
    },
    IP,
    NFT,
    Need {
        what: "iptables (Docker's and ufw's rules)",
        package: "iptables",
        sign: Sign::File("/usr/sbin/iptables-nft"),
    },
    Need {
        what: "CNI plugins",
        package: "containernetworking-plugins",
        sign: Sign::File("/usr/lib/cni/ptp"),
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
    sign: Sign::Check(|| fs::read("/bin/busybox").is_ok_and(|program| is_static(&program))),
};
const NFT: Need = Need {
    what: "nft (drops packets between machines)",
    package: "nftables",
    sign: Sign::File("/usr/sbin/nft"),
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
    sign: Sign::Check(has_venv),
};

/// Installs what is missing.
pub fn ensure(needs: Needs) -> Result<(), Failure> {
    install(needs.packages)?;
    needs.pinned.iter().try_for_each(Release::ensure)
}

fn install(needs: &[&[Need]]) -> Result<(), Failure> {
    let missing: Vec<&Need> = needs
        .iter()
        .copied()
        .flatten()
        .filter(|need| !need.is_met())
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    for need in &missing {
        step(&format!(
            "missing: {} (package {})",
            need.what, need.package
        ));
    }
    let packages: Vec<&str> = missing.iter().map(|need| need.package).collect();
    if !is_root() || on_path("apt-get").is_none() {
        return Err(Failure::new(format!(
            "these packages are missing; as root on Debian or Ubuntu: apt-get install {}",
            packages.join(" ")
        )));
    }

    update_package_lists()?;
    run(apt_get()
        .args(["--quiet", "--yes", "--no-install-recommends", "install"])
        .args(&packages))?;
    match missing.iter().find(|need| !need.is_met()) {
        None => Ok(()),
        Some(need) => Err(Failure::new(format!(
            "{} is still missing after installing {}",
            need.what, need.package
        ))),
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

/// Debian's Python has a `venv` module that fails unless another package is installed.
fn has_venv() -> bool {
    let imports = Command::new("python3")
        .args(["-c", "import ensurepip, venv"])
        .stderr(Stdio::null())
        .status();
    imports.is_ok_and(|status| status.success())
}

/// Without them, debootstrap would download packages that it cannot verify.
fn has_debians_keys() -> bool {
    ["gpg", "pgp"].iter().any(|kind| {
        Path::new(&format!(
            "/usr/share/keyrings/debian-archive-keyring.{kind}"
        ))
        .is_file()
    })
}

fn has_libclang() -> bool {
    let name = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let list = |dir: &Path| entries(dir).unwrap_or_default();
    let llvm = list(Path::new("/usr/lib"))
        .into_iter()
        .filter(|path| name(path).starts_with("llvm-"));
    let folders = llvm
        .map(|path| path.join("lib"))
        .chain(["/usr/lib64".into()]);

    // `libclang-14.so.1` is the library; `libclang-cpp.so.14` is a different library that comes
    // with compilers.
    let is_libclang = |name: String| {
        name.starts_with("libclang.so")
            || (name.starts_with("libclang-") && !name.starts_with("libclang-cpp"))
    };
    std::env::var_os("LIBCLANG_PATH").is_some()
        || folders
            .flat_map(|folder| list(&folder))
            .any(|file| is_libclang(name(&file)))
}

/// Whether a 64-bit little-endian ELF program names no dynamic loader, and so runs in an image
/// without libraries.
fn is_static(program: &[u8]) -> bool {
    const PT_INTERP: usize = 3;
    let number = |offset: usize, size: usize| {
        let bytes = program.get(offset..offset.checked_add(size)?)?;
        Some(
            bytes
                .iter()
                .rev()
                .fold(0, |number, byte| number << 8 | usize::from(*byte)),
        )
    };

    // `e_phoff`, `e_phentsize` and `e_phnum` of elf(5).
    let (Some(table), Some(size), Some(count)) = (number(32, 8), number(54, 2), number(56, 2))
    else {
        return false;
    };
    program.starts_with(b"\x7fELF\x02\x01")
        && (0..count)
            .all(|index| number(table + index * size, 4).is_some_and(|kind| kind != PT_INTERP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_without_a_dynamic_loader_is_static() {
        assert!(is_static(&fs::read("/bin/busybox").unwrap()));
        assert!(!is_static(&fs::read("/usr/bin/env").unwrap()));
        assert!(!is_static("#!/bin/sh\n".repeat(10).as_bytes()));
        assert!(!is_static(b""));
    }
}
