//! Limits for images. Exceeding one fails the pull or import with an error that names it.

use std::time::Duration;

/// Size of an unpacked layer.
pub(crate) const LAYER_BYTES_MAX: u64 = 64 << 30;
/// Decompressed bytes allowed before [`EXPANSION_RATIO_MAX`] applies.
pub(crate) const EXPANSION_BYTES_FREE: u64 = 8 << 30;
/// Compression ratio, against decompression bombs. Deflate reaches 1000 on zeros; programs and data
/// stay below 20.
pub(crate) const EXPANSION_RATIO_MAX: u64 = 100;
/// Total length of a layer's directory paths, held in memory until the layer is complete.
pub(crate) const LAYER_PATH_BYTES_MAX: usize = 256 << 20;
/// Space and inodes that images leave free on the disk, or a twentieth of it if that is less.
pub(crate) const DISK_BYTES_RESERVE: u64 = 1 << 30;
pub(crate) const DISK_FILES_RESERVE: u64 = 10_000;
/// Header data of one file in an archive: long names and extended attributes, held in memory.
pub(crate) const LAYER_HEADER_BYTES_MAX: u64 = 4 << 20;
/// Dangling symbolic links followed while creating the parent directories of one file.
pub(crate) const PARENT_LINKS_MAX: usize = 8;
/// Size of a manifest, index or image configuration.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// Total size of the strings in an image configuration. The kernel accepts less than 2 MB of
/// arguments and environment.
pub(crate) const CONFIG_TEXT_BYTES_MAX: usize = 1 << 20;
/// Layers of an image. Overlayfs stacks at most 500.
pub(crate) const LAYERS_MAX: usize = 500;
/// Layers that one pull downloads in parallel.
pub(crate) const PARALLEL_LAYERS: usize = 3;
/// Redirects followed per request.
pub(crate) const REDIRECTS_MAX: usize = 5;
/// Indexes between a tag and its manifest.
pub(crate) const INDEX_DEPTH_MAX: usize = 4;
/// A longer `Retry-After` fails the pull, instead of delaying it.
pub(crate) const RETRY_WAIT_MAX: Duration = Duration::from_secs(20);
/// How often one request is repeated while the registry is busy.
pub(crate) const RETRIES_MAX: usize = 3;
/// The wait before the first repetition, unless the registry names one. It doubles each time.
pub(crate) const RETRY_DELAY_FIRST: Duration = Duration::from_millis(100);
/// A request is repeated after this time, even if its `Retry-After` was longer.
pub(crate) const RETRY_AFTER_KEPT_MAX: Duration = Duration::from_secs(60 * 60);
/// Requests whose `Retry-After` is remembered. Further ones are repeated after the pod's back-off.
pub(crate) const THROTTLED_REQUESTS_MAX: usize = 1000;
/// Text of a registry or a credential provider in an error. The rest is left out.
pub(crate) const EXCERPT_CHARS_MAX: usize = 400;
/// One run of a credential provider, as under the kubelet. It is then killed, and the pull goes on
/// without it.
pub(crate) const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);
/// Each output stream of a credential provider, with the same consequence.
pub(crate) const PROVIDER_OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Cached responses of one credential provider. Further ones are not cached.
pub(crate) const PROVIDER_CACHE_ENTRIES_MAX: usize = 1000;
/// This timeout is for a response's head, including the connection, and for the whole body of a
/// document.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Imported images start without a registry for this multiple of the time for which it has kept a
/// request waiting in vain.
pub(crate) const SILENCE_KEPT_FACTOR: u32 = 10;
/// Fails a layer download that makes no progress.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often in a row the download of a layer resumes without getting new data.
pub(crate) const RESUMES_MAX: usize = 10;

/// Signatures of an image that are checked. Further ones are ignored.
pub(crate) const SIGNATURES_MAX: usize = 100;
/// Larger attachments of an image are taken for something else, such as a bill of materials.
pub(crate) const SIGNATURE_BYTES_MAX: u64 = 256 << 10;
