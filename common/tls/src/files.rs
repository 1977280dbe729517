//! A client whose settings are PEM files, as in etcd's flags.

use std::path::{Path, PathBuf};

use rustls::ClientConfig;

use crate::verifier::of_servers;
use crate::{Roots, client, key_pair_from_pem};

#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {cause}", path.display())]
pub struct FileError {
    path: PathBuf,
    cause: String,
}

/// Makes the settings of a client. Without `authorities`, it trusts those of the system. `identity`
/// is a certificate and its key.
pub fn client_from_files(
    authorities: Option<&Path>,
    identity: Option<(&Path, &Path)>,
) -> Result<ClientConfig, FileError> {
    let roots = match authorities {
        Some(path) => Roots::from_pem(&read(path)?).map_err(|error| failed(path, error))?,
        None => Roots::of_system(),
    };
    let identity = identity.map(|(cert, key)| {
        key_pair_from_pem(&read(cert)?, &read(key)?).map_err(|error| failed(cert, error))
    });

    Ok(client(of_servers(roots), identity.transpose()?))
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    #[allow(clippy::disallowed_methods, reason = "reads certificates")]
    let bytes = std::fs::read(path).map_err(|error| failed(path, error))?;
    Ok(kontiki_encodings::text::unmarked(bytes))
}

fn failed(path: &Path, cause: impl ToString) -> FileError {
    let path = path.to_owned();
    let cause = cause.to_string();
    FileError { path, cause }
}
