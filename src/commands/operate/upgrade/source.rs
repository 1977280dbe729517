//! Gets the package from a file or a URL, and verifies its checksum.
//!
//! It blocks on the disk, which delays nothing: the command has not reached the cluster yet.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use http::Uri;
use kontiki_admin::local;
use kontiki_http_client::url;

use super::download::{Transport, download};
use crate::upgrade::package::{Digest, extract_program};

/// A checksum file has the package's name and one of these endings.
const CHECKSUM_SUFFIXES: [&str; 2] = [".sha256", ".sha256sum"];
/// Or else it is one of these lists for a whole release, beside the package.
const CHECKSUM_LISTS: [&str; 3] = ["SHA256SUMS", "sha256sum.txt", "checksums.txt"];

pub struct Package {
    pub file: PathBuf,
    pub digest: Digest,
    /// The checksum of the program in the package.
    pub program: Digest,
    /// A downloaded file exists as long as this handle.
    _download: Option<File>,
}

impl Package {
    /// `source` is a path or a URL. Without a `checksum`, it needs a checksum file beside it.
    pub async fn get(source: &str, checksum: Option<&Digest>) -> Result<Self> {
        if source.starts_with("http://") || source.starts_with("https://") {
            let url = source.parse().context("invalid URL")?;
            let expected = match checksum {
                Some(checksum) => vec![checksum.clone()],
                None => checksums_beside_url(&url).await?,
            };
            return Self::from_url(&url, &expected).await;
        }

        let file = PathBuf::from(source);
        ensure!(file.is_file(), "{source} is not a file");
        let expected = match checksum {
            Some(checksum) => vec![checksum.clone()],
            None => checksums_beside_file(source)?,
        };
        Self::from_file(file, &expected)
    }

    async fn from_url(url: &Uri, expected: &[Digest]) -> Result<Self> {
        let shown = url::redacted(url);
        println!("Downloading {shown}");
        let download = download(url, Transport::Any)
            .await
            .with_context(|| format!("cannot download {shown}"))?;

        let package = Self::from_file(path_of(&download), expected)?;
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

/// Returns a path to a file without a name, which works for child processes too.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

/// Returns the paths at which the checksum of a package may be, the most specific first.
fn checksum_paths(package: &str) -> impl Iterator<Item = String> {
    let folder = &package[..package.rfind('/').map_or(0, |slash| slash + 1)];
    let own = CHECKSUM_SUFFIXES.map(|suffix| format!("{package}{suffix}"));
    let lists = CHECKSUM_LISTS.map(|name| format!("{folder}{name}"));
    own.into_iter().chain(lists)
}

fn checksums_beside_file(package: &str) -> Result<Vec<Digest>> {
    let file = checksum_paths(package).find(|path| Path::new(path).exists());
    let file = file.with_context(|| format!("without --sha256, this needs {package}.sha256"))?;
    read_checksums(Path::new(&file), &file)
}

/// Whoever can change the package on its way can change a checksum too, so this needs HTTPS.
async fn checksums_beside_url(package: &Uri) -> Result<Vec<Digest>> {
    let query = package.query().map(|query| format!("?{query}"));
    let query = query.unwrap_or_default();

    for path in checksum_paths(package.path()) {
        let mut parts = package.clone().into_parts();
        parts.path_and_query = Some(format!("{path}{query}").parse()?);
        let url = Uri::from_parts(parts)?;

        let shown = url::redacted(&url);
        match download(&url, Transport::Authentic).await {
            // Some servers answer with a page of their own for a file that they lack.
            Ok(file) => {
                if let Ok(checksums) = read_checksums(&path_of(&file), &shown) {
                    return Ok(checksums);
                }
            }
            Err(failure) if failure.is_missing() => {}
            Err(failure) => bail!("without --sha256, this needs {shown}: {failure}"),
        }
    }
    bail!(
        "without --sha256, this needs {}.sha256",
        url::redacted(package)
    )
}

/// Reads all checksums of a file, as `install.sh` does. The names in it do not count, because the
/// package may have been renamed.
fn read_checksums(file: &Path, shown: &str) -> Result<Vec<Digest>> {
    let text = local::read_text(file).map_err(anyhow::Error::msg);
    let text = text.with_context(|| format!("cannot read {shown}"))?;

    let words = text.split(|letter: char| !letter.is_ascii_hexdigit());
    let checksums: Vec<_> = words.flat_map(Digest::parse).collect();
    ensure!(!checksums.is_empty(), "{shown} holds no SHA-256 checksum");
    Ok(checksums)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use axum::Router;
    use axum::response::Redirect;
    use axum::routing::get;
    use http::header::AUTHORIZATION;
    use http::{HeaderMap, StatusCode};
    use tokio::net::TcpListener;

    use super::*;

    const PROGRAM: &str = "a program";

    /// Returns the server's address.
    async fn serve(router: Router) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async { axum::serve(listener, router).await });
        address
    }

    #[tokio::test]
    async fn a_release_page_may_ask_for_a_password_redirect_and_be_busy() {
        static WAS_BUSY: AtomicBool = AtomicBool::new(false);
        let blob = async |headers: HeaderMap| {
            if headers.contains_key(AUTHORIZATION) {
                return Err(StatusCode::BAD_REQUEST);
            }
            let was_busy = WAS_BUSY.swap(true, Ordering::Relaxed);
            was_busy.then_some(PROGRAM).ok_or(StatusCode::BAD_GATEWAY)
        };
        let storage = serve(Router::new().route("/blob", get(blob))).await;

        let original = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&original, PROGRAM).unwrap();
        let digest = Digest::of_file(original.path()).unwrap();
        let list = format!("{digest} *kontiki\n");
        let asset = async move |headers: HeaderMap| {
            let login = kontiki_http_client::basic("ann", "p@ss");
            let is_known = headers.get(AUTHORIZATION).is_some_and(|it| *it == login);
            let redirect = Redirect::temporary(&format!("http://{storage}/blob"));
            is_known.then_some(redirect).ok_or(StatusCode::UNAUTHORIZED)
        };
        let page = Router::new()
            .route("/v1/kontiki", get(asset))
            .route("/v1/kontiki.sha256", get(async || "<h1>Not found</h1>"))
            .route("/v1/SHA256SUMS", get(async move || list));
        let page = serve(page).await;

        let package = Package::get(&format!("http://ann:p%40ss@{page}/v1/kontiki"), None).await;

        assert_eq!(package.unwrap().program, digest);
    }

    #[tokio::test]
    async fn a_checksum_is_not_taken_from_another_machine_without_tls() {
        let refusal = Package::get("http://example.invalid/kontiki", None).await;

        let error = refusal.err().unwrap().to_string();
        assert!(error.contains("kontiki.sha256 is not HTTPS"), "{error}");
    }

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
            format!("\u{feff}SHA256 (kontiki) = {own}\r\n"),
            format!(r#"{{"digest":"sha256:{own}"}}"#),
        ] {
            assert_eq!(get(listed).await.unwrap().digest, own);
        }
        let unlisted = get(format!("{other}  a.deb\n{other}  b.deb\n")).await;
        let error = unlisted.err().unwrap().to_string();
        assert!(error.contains("for other packages"), "{error}");
    }
}
