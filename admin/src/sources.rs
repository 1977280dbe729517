//! Reads the manifests that the values of kubectl's `-f` name.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use http::Uri;
use http::header::LOCATION;
use http_body_util::{BodyExt as _, Empty, Limited};
use kontiki_http_client::{Client, Connector, Pooling, Proxies, url};
use kontiki_rules::text::escaped;
use serde_json::Value;

use crate::manifest;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);
const DOWNLOAD_SIZE_MAX: usize = 64 << 20;
/// This many redirects are followed, as in Go.
const REDIRECTS_MAX: usize = 10;
/// `helm template` puts this before each object.
const HELM_COMMENT: &str = "# Source: ";

#[derive(Debug, Default)]
pub struct Input {
    pub objects: Vec<Value>,
    pub is_rendered_by_helm: bool,
}

/// Each source is `-`, a URL, a file, a directory, a pattern, or several of these between commas.
pub async fn read(sources: &[PathBuf], is_recursive: bool) -> Result<Input> {
    let mut input = Input::default();
    for source in sources.iter().flat_map(|source| split(source)) {
        let name = source.to_string_lossy();
        if name.starts_with("http://") || name.starts_with("https://") {
            let url: Uri = name.parse().context("invalid URL")?;
            let text = tokio::time::timeout(DOWNLOAD_TIMEOUT, download(url.clone())).await;
            let text =
                text.unwrap_or_else(|_| Err(anyhow!("no answer within {DOWNLOAD_TIMEOUT:?}")));
            text.and_then(|text| input.add(&text))
                .with_context(|| url::redacted(&url))?;
        } else if name == "-" {
            let mut text = Vec::new();
            std::io::stdin().read_to_end(&mut text)?;
            input.add(&text).context("standard input")?;
        } else {
            for path in expanded(&source)? {
                input.add_path(&path, is_recursive)?;
            }
        }
    }
    Ok(input)
}

fn split(source: &Path) -> Vec<PathBuf> {
    match source.to_str() {
        Some(list) if !source.exists() => list.split(',').map(PathBuf::from).collect(),
        _ => vec![source.to_owned()],
    }
}

/// The path itself, unless it is a pattern that matches something.
fn expanded(path: &Path) -> Result<Vec<PathBuf>> {
    let matches = match path.to_str().map(glob::glob) {
        Some(Ok(matches)) if !path.exists() => matches.collect::<Result<Vec<_>, _>>()?,
        _ => Vec::new(),
    };
    Ok(if matches.is_empty() {
        vec![path.to_owned()]
    } else {
        matches
    })
}

impl Input {
    fn add_path(&mut self, path: &Path, is_recursive: bool) -> Result<()> {
        let name = || escaped(&path.to_string_lossy()).into_owned();
        if !path.is_dir() {
            let text = std::fs::read(path).with_context(name)?;
            return self.add(&text).with_context(name);
        }

        let entries = std::fs::read_dir(path).with_context(name)?;
        let paths = entries.map(|entry| entry.map(|entry| entry.path()));
        let mut entries: Vec<_> = paths.collect::<Result<_, _>>().with_context(name)?;
        entries.sort();
        for entry in entries {
            // A link to a directory could lead in a circle.
            let is_below = is_recursive && entry.is_dir() && !entry.is_symlink();
            if is_below || (entry.is_file() && manifest::has_extension(&entry)) {
                self.add_path(&entry, is_recursive)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, text: &[u8]) -> Result<()> {
        self.objects
            .extend(manifest::values(text).map_err(|why| anyhow!("{}", escaped(&why)))?);
        let text = kontiki_encodings::text::decode(text).unwrap_or_default();
        self.is_rendered_by_helm |= text.lines().any(|line| line.starts_with(HELM_COMMENT));
        Ok(())
    }
}

async fn download(mut url: Uri) -> Result<Bytes> {
    let connector = Connector::trusting_the_system(Proxies::from_environment());
    let client = Client::new(connector, Pooling::default());

    for _ in 0..=REDIRECTS_MAX {
        let response = client
            .send(http::Request::get(&url).body(Empty::<Bytes>::new())?)
            .await?;
        let location = response
            .headers()
            .get(LOCATION)
            .and_then(|value| value.to_str().ok());
        if response.status().is_redirection()
            && let Some(location) = location
        {
            url = url::join(&url, location).context("invalid redirect")?;
            continue;
        }

        ensure!(
            response.status().is_success(),
            "the server answers {}",
            response.status()
        );
        let body = Limited::new(response.into_body(), DOWNLOAD_SIZE_MAX)
            .collect()
            .await;
        return Ok(body.map_err(|error| anyhow!(error))?.to_bytes());
    }
    bail!("more than {REDIRECTS_MAX} redirects")
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use super::*;

    fn object(name: &str) -> String {
        format!("{{apiVersion: v1, kind: Secret, metadata: {{name: {name}}}}}")
    }

    async fn names(source: String, is_recursive: bool) -> String {
        let input = read(&[source.into()], is_recursive).await.unwrap();
        input
            .objects
            .iter()
            .map(|object| object["metadata"]["name"].as_str().unwrap())
            .collect()
    }

    #[tokio::test]
    async fn directories_patterns_and_lists_are_read_as_by_kubectl() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("more")).unwrap();
        for (file, name) in [("a.yaml", "a"), ("b.txt", "b"), ("more/c.json", "c")] {
            std::fs::write(dir.path().join(file), object(name)).unwrap();
        }
        let root = dir.path().display();

        assert_eq!(names(format!("{root}"), false).await, "a");
        assert_eq!(names(format!("{root}"), true).await, "ac");
        assert_eq!(
            names(format!("{root}/*.txt,{root}/more"), false).await,
            "bc"
        );
    }

    #[tokio::test]
    async fn a_url_is_followed_through_a_redirect() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/latest", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            for (head, body) in [
                ("302 Found\r\nlocation: /v2", String::new()),
                ("200 OK", object("a")),
            ] {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
                write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}").unwrap();
            }
        });

        assert_eq!(names(url, false).await, "a");
        server.join().unwrap();
    }
}
