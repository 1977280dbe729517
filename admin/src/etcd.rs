//! etcdctl's flags and environment variables, for the subcommands that are clients of an etcd v3
//! endpoint.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_auth::pki::store::StoreFiles;
use kontiki_auth::pki::write_private;
pub use kontiki_etcd_client::access::{Access, Connection, tls};

const ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";

/// Writes a shell file that sets `etcdctl`'s environment for these endpoints; load it with
/// `. FILE`.
pub fn write_environment(
    path: &Path,
    endpoints: &[String],
    files: Option<&StoreFiles>,
) -> Result<()> {
    let absolute =
        |path: &Path| std::path::absolute(path).context("cannot read the working directory");
    let mut variables = vec![
        ("ETCDCTL_API", "3".to_owned()),
        (ENDPOINTS, endpoints.join(",")),
    ];
    if let Some(files) = files {
        let authority = absolute(&files.authority)?;
        let client = absolute(&files.client)?;
        let files = [
            ("ETCDCTL_CACERT", &authority),
            ("ETCDCTL_CERT", &client),
            ("ETCDCTL_KEY", &client),
        ];
        variables.extend(files.map(|(name, file)| (name, file.display().to_string())));
    }

    let line = |(name, value): &(&str, String)| {
        format!("export {name}='{}'\n", value.replace('\'', r"'\''"))
    };
    write_private(path, &variables.iter().map(line).collect::<String>())?;
    Ok(())
}

/// The first endpoint in a file of [`write_environment`].
pub fn first_endpoint(environment: &str) -> Option<&str> {
    let (_, rest) = environment.split_once(&format!("export {ENDPOINTS}='"))?;
    rest.split([',', '\''])
        .next()
        .filter(|endpoint| !endpoint.is_empty())
}
