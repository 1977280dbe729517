//! etcdctl's flags and environment variables, for the subcommands that are clients of an etcd v3 endpoint.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_control::pki::store::StoreFiles;
use kontiki_control::pki::write_private;

pub use kontiki_bench::access::{Access, Connection, tls};

/// Writes a shell file that sets `etcdctl`'s environment for these endpoints; load it with `. FILE`.
pub fn write_environment(path: &Path, endpoints: &[String], files: &StoreFiles) -> Result<()> {
    let absolute = |path: &Path| std::path::absolute(path).context("cannot read the working directory");
    let (authority, client) = (absolute(&files.authority)?, absolute(&files.client)?);
    let variables = [
        ("ETCDCTL_API", "3".to_owned()),
        ("ETCDCTL_ENDPOINTS", endpoints.join(",")),
        ("ETCDCTL_CACERT", authority.display().to_string()),
        ("ETCDCTL_CERT", client.display().to_string()),
        ("ETCDCTL_KEY", client.display().to_string()),
    ];
    let line = |(name, value): &(&str, String)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"));
    write_private(path, &variables.iter().map(line).collect::<String>())?;
    Ok(())
}
