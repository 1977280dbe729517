//! Backups in an S3 bucket, through `object_store`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Method};
use http_body_util::{BodyExt as _, Limited};
use kontiki_http_client::{Client, Connector, Pooling, Proxies};
use md5::{Digest as _, Md5};
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential, AwsCredentialProvider,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::path::Path as Key;
use object_store::{
    ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig, StaticCredentialProvider,
};

use super::Progress;
use super::limits::{S3_PART_BYTES, S3_REQUEST_TIMEOUT, S3_RESPONSE_BYTES_MAX, S3_RETRIES_MAX};

const DEFAULT_REGION: &str = "us-east-1";

/// The bucket and the prefix of `s3://BUCKET/PREFIX`.
fn split(url: &str) -> Result<(&str, Key)> {
    let rest = url
        .strip_prefix("s3://")
        .context("expected s3://BUCKET/PREFIX")?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    ensure!(is_label(bucket), "{bucket:?} is not the name of a bucket");
    Ok((
        bucket,
        Key::parse(prefix).map_err(|error| anyhow!("{error}"))?,
    ))
}

fn is_label(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
}

pub(crate) fn check_url(url: &str) -> Result<String> {
    split(url).map(|_| url.to_owned())
}

/// A host without a scheme gets TLS.
pub(crate) fn check_endpoint(endpoint: &str) -> Result<String> {
    let url = if endpoint.contains("://") {
        endpoint.to_owned()
    } else {
        format!("https://{endpoint}")
    };
    let is_server = |uri: http::Uri| {
        let port = uri
            .authority()
            .and_then(|authority| authority.as_str().strip_prefix(authority.host()));
        let is_port = port.is_some_and(|port| port.is_empty() || uri.port_u16().is_some());
        let is_host = uri
            .host()
            .is_some_and(|host| is_label(host) || host.starts_with('['));
        matches!(uri.scheme_str(), Some("http" | "https"))
            && is_host
            && is_port
            && !url.contains(['?', '#'])
    };

    ensure!(
        url.parse().is_ok_and(is_server),
        "the endpoint of S3 must be a URL like https://s3.example.com:9000"
    );
    Ok(url)
}

/// A prefix in a bucket.
#[derive(Clone)]
pub(crate) struct Bucket {
    store: AmazonS3,
    prefix: Key,
    url: String,
}

impl Bucket {
    pub(crate) fn new(
        url: &str,
        endpoint: Option<String>,
        region: Option<String>,
        credential: AwsCredential,
    ) -> Result<Self> {
        let (bucket, prefix) = split(url)?;
        let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        ensure!(is_label(&region), "{region:?} is not a region");
        let credentials = Arc::new(StaticCredentialProvider::new(credential));

        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(&region)
            .with_credentials(credentials.clone())
            .with_http_connector(Http::new(credentials, region))
            .with_retry(RetryConfig {
                max_retries: S3_RETRIES_MAX,
                ..RetryConfig::default()
            })
            // Not every server has it.
            .with_disable_bulk_delete(true);
        if let Some(endpoint) = endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        Ok(Self {
            store: builder.build().map_err(flat)?,
            prefix,
            url: url.trim_end_matches('/').to_owned(),
        })
    }

    pub(crate) fn url(&self, name: &str) -> String {
        if name.is_empty() {
            self.url.clone()
        } else {
            format!("{}/{name}", self.url)
        }
    }

    /// The empty name stands for the prefix itself.
    fn key(&self, name: &str) -> Result<Key> {
        Key::parse(format!("{}/{name}", self.prefix)).map_err(flat)
    }

    /// The names of the objects, with their sizes.
    pub(crate) async fn list(&self) -> Result<Vec<(String, u64)>> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let objects = listed
            .map_err(flat)
            .with_context(|| format!("cannot list {}", self.url))?
            .objects;

        // Some servers present the prefix itself as an empty object.
        let below = objects.iter().filter(|it| it.location != self.prefix);
        let named = below.filter_map(|it| Some((it.location.filename()?.to_owned(), it.size)));
        Ok(named.collect())
    }

    /// The first `bytes` of an object; `None` if it does not exist.
    pub(crate) async fn start(&self, name: &str, bytes: u64) -> Result<Option<Vec<u8>>> {
        // HTTP has no empty range.
        if bytes == 0 {
            return Ok(Some(Vec::new()));
        }
        match self.store.get_range(&self.key(name)?, 0..bytes).await {
            Ok(start) => Ok(Some(start.to_vec())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(flat(error)),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let deleted = self.store.delete(&self.key(name)?).await;
        deleted
            .map_err(flat)
            .with_context(|| format!("cannot delete {}", self.url(name)))
    }

    /// The server checks each part against the SHA-256 in its signature.
    pub(crate) async fn upload(&self, file: &Path, name: &str, progress: Progress) -> Result<()> {
        let file = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
        self.put(&file, &self.key(name)?, progress)
            .await
            .with_context(|| format!("cannot upload {}", self.url(name)))
    }

    async fn put(&self, file: &File, key: &Key, mut progress: Progress) -> Result<()> {
        let size = file.metadata()?.len();
        let part = |start: u64| {
            let mut part = vec![0; (size - start).min(S3_PART_BYTES) as usize];
            file.read_exact_at(&mut part, start).map(|()| part)
        };
        if size <= S3_PART_BYTES {
            return self
                .store
                .put(key, part(0)?.into())
                .await
                .map(drop)
                .map_err(flat);
        }

        let mut upload = self.store.put_multipart(key).await.map_err(flat)?;
        let sending = async {
            for start in (0..size).step_by(S3_PART_BYTES as usize) {
                progress.show("uploaded", start, size);
                upload.put_part(part(start)?.into()).await.map_err(flat)?;
            }
            upload.complete().await.map(drop).map_err(flat)
        };
        let sent = sending.await;
        if sent.is_err() {
            // The parts would stay, and cost money. The first error is the one to report.
            let _ = upload.abort().await;
        }
        sent
    }

    /// The size of an object; `None` if it does not exist.
    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>> {
        let key = self.key(name)?;
        if key.is_root() {
            return Ok(None);
        }
        match self.store.head(&key).await {
            Ok(object) => Ok(Some(object.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(flat(error).context(format!("cannot read {}", self.url(name)))),
        }
    }

    pub(crate) async fn download(
        &self,
        name: &str,
        size: u64,
        mut file: &File,
        mut progress: Progress,
    ) -> Result<()> {
        let key = self.key(name)?;
        for start in (0..size).step_by(S3_PART_BYTES as usize) {
            progress.show("downloaded", start, size);
            let part = self
                .store
                .get_range(&key, start..size.min(start + S3_PART_BYTES))
                .await;
            let part = part
                .map_err(flat)
                .with_context(|| format!("cannot download {}", self.url(name)))?;
            file.write_all(&part).context("cannot store the download")?;
        }
        Ok(())
    }
}

/// The errors of `object_store` quote their sources, which `anyhow` would print again.
fn flat(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("{error}")
}

#[derive(Clone, Debug)]
struct Http {
    client: Client<HttpRequestBody>,
    credentials: AwsCredentialProvider,
    region: String,
}

impl Http {
    fn new(credentials: AwsCredentialProvider, region: String) -> Self {
        let connector = Connector::trusting_the_system(Proxies::from_environment());
        Self {
            client: Client::new(connector, Pooling::default()),
            credentials,
            region,
        }
    }

    /// A bucket with Object Lock refuses uploads without a checksum. `object_store` only offers the
    /// `x-amz-checksum-` headers, which some servers refuse. All know `Content-MD5`.
    async fn with_md5(&self, request: HttpRequest) -> Result<HttpRequest, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let md5 = HeaderValue::try_from(STANDARD.encode(Md5::digest(&body)));
        let md5 = md5.expect("invariant: base64 is plain text");
        head.headers.insert("content-md5", md5);
        let mut request = HttpRequest::from_parts(head, body.into());

        // The signature has to cover the new header.
        let unsigned = |error| HttpError::new(HttpErrorKind::Unknown, error);
        let credential = self.credentials.get_credential().await.map_err(unsigned)?;
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .try_authorize(&mut request, None)
            .map_err(unsigned)?;
        Ok(request)
    }

    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            request = self.with_md5(request).await?;
        }

        let response = self.client.send(request).await.map_err(|error| {
            let kind = if error.is_connect() {
                HttpErrorKind::Connect
            } else {
                HttpErrorKind::Interrupted
            };
            HttpError::new(kind, error)
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, S3_RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let answered = tokio::time::timeout(S3_REQUEST_TIMEOUT, self.exchange(request)).await;
        answered.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn an_upload_has_a_signed_md5_and_no_newer_checksum() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", server.local_addr().unwrap());
        let credential = AwsCredential {
            key_id: "id".to_owned(),
            secret_key: "key".to_owned(),
            token: None,
        };
        let bucket = Bucket::new("s3://b", Some(endpoint), None, credential).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "abc").unwrap();

        let serve = async {
            let (mut client, _) = server.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\nabc") {
                request.push(client.read_u8().await.unwrap());
            }
            let answer = b"HTTP/1.1 200 OK\r\nETag: 1\r\nContent-Length: 0\r\n\r\n";
            client.write_all(answer).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let upload = bucket.upload(file.path(), "a", Progress::shown());
        let (uploaded, request) = tokio::join!(upload, serve);

        uploaded.unwrap();
        for part in [
            "content-md5: kAFQmDzST7DWlj99KOF/cg==",
            "SignedHeaders=content-md5;",
        ] {
            assert!(request.contains(part), "{request}");
        }
        assert!(!request.contains("x-amz-checksum"), "{request}");
    }

    #[test]
    fn malformed_locations_are_refused() {
        for url in ["s3://bucket", "s3://bucket/", "s3://my.bucket/a/b c/"] {
            assert!(check_url(url).is_ok(), "{url}");
        }
        for (url, reason) in [
            ("bucket", "expected s3://"),
            ("s3://", "name of a bucket"),
            ("s3:///a", "name of a bucket"),
            ("s3://a b/c", "name of a bucket"),
            ("s3://bucket/a/../b", "\"..\""),
            ("https://bucket", "expected s3://"),
        ] {
            let error = check_url(url).unwrap_err().to_string();
            assert!(error.contains(reason), "{url}: {error}");
        }
        assert_eq!(
            check_endpoint("s3.example:9000").unwrap(),
            "https://s3.example:9000"
        );
        assert!(check_endpoint("http://[::1]:9000/").is_ok());

        for endpoint in [
            "",
            "ftp://a",
            "http://a b",
            "http://a:port",
            "https://user:secret@a",
            "http://a/?b",
        ] {
            let error = check_endpoint(endpoint).unwrap_err().to_string();
            assert!(error.contains("must be a URL like"), "{endpoint}: {error}");
        }
    }
}
