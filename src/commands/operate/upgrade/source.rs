//! Gets the package from a file or a URL, and verifies its checksum.
//!
//! It blocks on the disk, which delays nothing: the command has not reached the cluster yet.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::Uri;
use http::header::LOCATION;
use http_body_util::{BodyExt as _, Empty};
use kontiki_admin::local;
use kontiki_http_client::{Client, Connector, Pooling, Proxies, url};
use tempfile::NamedTempFile;
use tokio::time::timeout;

use crate::upgrade::limits::{DOWNLOAD_REDIRECTS_MAX, DOWNLOAD_SILENCE_MAX, PACKAGE_BYTES_MAX};
use crate::upgrade::package::{Digest, extract_program};

pub struct Package {
    pub file: PathBuf,
    pub digest: Digest,
    /// The checksum of the program in the package.
    pub program: Digest,
    /// A downloaded file is deleted together with this handle.
    _download: Option<NamedTempFile>,
}

impl Package {
    /// `source` is a path or a URL. A file without a `checksum` needs `FILE.sha256` beside it.
    pub async fn get(source: &str, checksum: Option<&Digest>) -> Result<Self> {
        if source.starts_with("http://") || source.starts_with("https://") {
            // Whoever can change the download can change a checksum beside it too.
            let expected = checksum.context("a URL needs --sha256")?;
            return Self::from_url(source.parse().context("invalid URL")?, expected).await;
        }

        let file = PathBuf::from(source);
        ensure!(file.is_file(), "{source} is not a file");
        let expected = match checksum {
            Some(checksum) => vec![checksum.clone()],
            None => checksums_beside(&file)?,
        };
        Self::from_file(file, &expected)
    }

    async fn from_url(url: Uri, expected: &Digest) -> Result<Self> {
        let shown = url::redacted(&url);
        println!("Downloading {shown}");
        let download = download(url)
            .await
            .with_context(|| format!("cannot download {shown}"))?;

        let package = Self::from_file(download.path().to_owned(), std::slice::from_ref(expected))?;
        Ok(Self {
            _download: Some(download),
            ..package
        })
    }

    /// The file must have one of the `expected` checksums.
    fn from_file(file: PathBuf, expected: &[Digest]) -> Result<Self> {
        let digest = Digest::of_file(&file)?;
        match expected {
            _ if expected.contains(&digest) => {}
            [only] => {
                bail!("the package is damaged or incomplete: its checksum is {digest}, not {only}")
            }
            _ => bail!(
                "the package is damaged, or the checksum file is for other packages: it lacks {digest}"
            ),
        }

        Ok(Self {
            program: extract_program(&file, &mut std::io::sink())?,
            file,
            digest,
            _download: None,
        })
    }
}

/// Reads `PACKAGE.sha256`, which holds the output of `sha256sum`, perhaps for a whole release. The
/// names in it do not count, because the package may have been renamed.
fn checksums_beside(package: &Path) -> Result<Vec<Digest>> {
    let file = package.with_added_extension("sha256");
    let text = local::read_text(&file).map_err(anyhow::Error::msg);
    let text = text.with_context(|| format!("without --sha256, this needs {}", file.display()))?;

    let checksums: Vec<_> = text.split_whitespace().flat_map(Digest::parse).collect();
    ensure!(
        !checksums.is_empty(),
        "{} holds no SHA-256 checksum",
        file.display()
    );
    Ok(checksums)
}

async fn download(mut url: Uri) -> Result<NamedTempFile> {
    let connector = Connector::trusting_the_system(Proxies::from_environment());
    let client = Client::new(connector, Pooling::NONE);

    for _ in 0..=DOWNLOAD_REDIRECTS_MAX {
        let request = http::Request::get(&url).body(Empty::<Bytes>::new())?;
        let response = timeout(DOWNLOAD_SILENCE_MAX, client.send(request)).await;
        let response = response.context("the server does not answer")??;

        let status = response.status();
        if status.is_redirection() {
            let location = response.headers().get(LOCATION);
            let next = location.and_then(|it| url::join(&url, it.to_str().ok()?));
            url = next.context("a redirect leads nowhere")?;
            continue;
        }
        ensure!(status.is_success(), "the server answers {status}");

        let mut file = NamedTempFile::new().context("cannot create a temporary file")?;
        let mut body = response.into_body();
        let mut total_bytes = 0;
        while let Some(frame) = timeout(DOWNLOAD_SILENCE_MAX, body.frame())
            .await
            .context("it has stalled")?
        {
            let data = frame?.into_data().unwrap_or_default();
            total_bytes += data.len() as u64;
            ensure!(total_bytes <= PACKAGE_BYTES_MAX, "it is too large");
            file.write_all(&data)?;
        }
        return Ok(file);
    }
    bail!("it has more than {DOWNLOAD_REDIRECTS_MAX} redirects")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_checksum_file_may_list_several_packages() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kontiki");
        std::fs::write(&file, b"\x7fELF and the rest of a program").unwrap();
        let own = Digest::of_file(&file).unwrap();
        let other = "0".repeat(64);
        let get = async |checksums: String| {
            std::fs::write(file.with_added_extension("sha256"), checksums).unwrap();
            Package::get(file.to_str().unwrap(), None).await
        };

        for listed in [
            format!("{other}  a.deb\n{own}  kontiki\n"),
            format!("sha256:{own}"),
        ] {
            assert_eq!(get(listed).await.unwrap().digest, own);
        }
        let unlisted = get(format!("{other}  a.deb\n{other}  b.deb\n")).await;
        let error = unlisted.err().unwrap().to_string();
        assert!(error.contains("for other packages"), "{error}");
    }
}
