//! `cargo xtask suite neighbour-test`: a node beside Debian 13's firewalld, ufw and Docker,
//! generated rules under nft 1.1, and the Ingress proxy against nginx.

use crate::process::Failure;
use crate::rootfs;
use crate::test::Selection;
use crate::vm::guest::write;

const NEIGHBOURS: &str = "e2e kubernetes::neighbours::";
const GENERATED_RULES: &str = "node-agent/runtime nft::";

pub(crate) fn test() -> Result<(), Failure> {
    let selection = Selection::matching(&[NEIGHBOURS, GENERATED_RULES])?;

    // In a chroot, nft would lack the `/dev/stdin` from which it reads.
    let root = rootfs::neighbours()?;
    let nft = root.join("nft-from-outside");
    let script = r#"#!/bin/sh
exec unshare --mount sh -c 'mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" /usr/sbin/nft "$@"' "${0%/*}" "$@"
"#;
    write(&nft, script, 0o755)?;

    selection
        .with_variable("KONTIKI_TEST_NFT", nft)
        .run()
        .close()
}
