//! Where a server and a node agent keep their files, and the ports that they use.

use std::path::{Path, PathBuf};

/// The data directory of `kontiki up`.
pub const UP_DIR: &str = "/var/lib/kontiki";
/// Names of the subcommands, and of their directories below the data directory.
pub const SERVER: &str = "server";
pub const AGENT: &str = "node-agent";
/// The default data directories of the two, also when they run alone.
pub const SERVER_DIR: &str = "/var/lib/kontiki/server";
pub const AGENT_DIR: &str = "/var/lib/kontiki/node-agent";

/// This file in a server's directory has the address at which the server last ran.
pub const ADDRESS_FILE: &str = "address";
/// This file in a server's or an agent's directory has the address that the process last had to
/// give up.
pub const LOST_ADDRESS_FILE: &str = "lost-address";
/// This link in a server's directory leads to `--wal-dir`, for `kontiki reset`.
pub const WAL_LINK: &str = "wal-dir.link";
/// This file in an agent's directory has the credentials that the agent got by joining.
pub const CREDENTIALS: &str = "agent.kubeconfig";
/// In an agent's directory, once it has run: what it has made outside of that directory.
pub const FOOTPRINT: &str = "footprint.json";

pub const PEER_PORT: u16 = 2380;

/// Whether the server in the default directory is a part of `kontiki up`.
pub fn up_runs_here() -> bool {
    socket_path(Path::new(UP_DIR), SERVER).exists()
}

/// Where `kontiki up` hears from one of its parts.
pub fn socket_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.socket"))
}
