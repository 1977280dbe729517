//! Linux namespaces that last as long as a descriptor, made by `unshare` so that no unsafe code is
//! needed here.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Mount,
    Network,
}

/// Makes a namespace in which nothing runs yet.
pub(crate) fn new(kind: Kind) -> io::Result<OwnedFd> {
    let (flag, file) = match kind {
        Kind::Mount => ("--mount", "mnt"),
        Kind::Network => ("--net", "net"),
    };
    let mut cat = Command::new("unshare")
        .args([flag, "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = cat.stdin.take().expect("stdin is a pipe");
    let mut output = cat.stdout.take().expect("stdout is a pipe");

    // `cat` answers only once `unshare` has entered the namespace.
    input.write_all(b"\n")?;
    output.read_exact(&mut [0])?;
    let namespace = File::open(format!("/proc/{}/ns/{file}", cat.id()))?;
    drop(input);
    cat.wait()?;
    Ok(namespace.into())
}

/// A path by which other programs can open the namespace.
pub(crate) fn path(namespace: &OwnedFd) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd())
}
