//! OpenAPI documents of the served kinds: v3, with an index and a document per group-version, and
//! v2, a single document.
//!
//! kubectl uses v3 to detect server-side field validation (a PATCH operation with a
//! `fieldValidation` parameter) and for `explain`; hashes in the URLs make it cacheable. Before
//! 1.27, kubectl only uses v2, also to validate fields and to find merge keys. Documents are built
//! on first use and cached compressed: the core group takes about 100 KB, but tens of megabytes as
//! a JSON tree.

mod built_in;
mod components;
mod custom;
mod gnostic;
mod paths;
mod v2;

use std::collections::{BTreeMap, HashMap};
use std::io::{Read as _, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use kontiki_kinds::catalog::Kind;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

/// Increment when the documents change without a change of version or kinds, to invalidate clients'
/// caches.
const REVISION: u32 = 2;

/// The documents of a set of kinds, built on first use and kept compressed.
#[derive(Debug)]
pub(crate) struct OpenApi {
    /// The group versions, by the path of their document.
    groups: BTreeMap<String, GroupVersion>,
    built: Mutex<HashMap<DocumentId, Document>>,
}

#[derive(Debug)]
struct GroupVersion {
    kinds: Vec<Arc<Kind>>,
    /// Hash of program version and kinds for URLs, so that the index can be served without building
    /// documents.
    hash: String,
}

/// Identifies a document.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DocumentId {
    /// A group-version: `api/v1` or `apis/batch/v1`.
    V3(String),
    V2(Encoding),
}

/// Encodings of the v2 document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    /// gnostic's `openapi.v2.Document`.
    Protobuf,
}

/// A compressed document.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    /// Can be sent unchanged to clients that accept gzip. Others need [`Document::plain`].
    pub gzip: Bytes,
    /// Including quotes.
    pub etag: String,
}

impl Document {
    fn json(document: &Value) -> Self {
        Self::compressed(|gzip| {
            serde_json::to_writer(gzip, document).expect("writing JSON to memory succeeds")
        })
    }

    fn compressed(write: impl FnOnce(&mut GzEncoder<Vec<u8>>)) -> Self {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        write(&mut gzip);
        let gzip = gzip.finish().expect("writing to memory succeeds");
        let etag = format!("\"{}\"", hex(&Sha256::digest(&gzip)));
        Self {
            gzip: gzip.into(),
            etag,
        }
    }

    /// The uncompressed document.
    pub(crate) fn plain(&self) -> Bytes {
        let mut text = Vec::new();
        GzDecoder::new(self.gzip.as_ref())
            .read_to_end(&mut text)
            .expect("compressed by this server");
        text.into()
    }
}

impl OpenApi {
    pub(crate) fn new(kinds: &[Arc<Kind>]) -> Self {
        let mut by_path: BTreeMap<String, Vec<Arc<Kind>>> = BTreeMap::new();
        for kind in kinds {
            by_path.entry(root(kind)).or_default().push(kind.clone());
        }

        let mut program = Sha256::new();
        for part in [
            env!("CARGO_PKG_VERSION"),
            kontiki_schema::table::TEXT,
            &REVISION.to_string(),
        ] {
            program.update(part);
        }

        let group = |(path, kinds): (String, Vec<Arc<Kind>>)| {
            let mut hash = program.clone();
            for kind in &kinds {
                hash.update(kind.fingerprint());
            }
            let hash = hex(&hash.finalize());
            (path, GroupVersion { kinds, hash })
        };

        Self {
            groups: by_path.into_iter().map(group).collect(),
            built: Mutex::default(),
        }
    }

    /// The documents of other kinds, with those of unchanged group-versions taken over.
    pub(crate) fn update(&self, kinds: &[Arc<Kind>]) -> Self {
        let new = Self::new(kinds);
        let is_same = |id: &DocumentId| match id {
            DocumentId::V3(path) => {
                let hash = |of: &Self| of.groups.get(path).map(|group| group.hash.clone());
                hash(self) == hash(&new)
            }
            DocumentId::V2(_) => false,
        };

        let built = self
            .built
            .lock()
            .iter()
            .filter(|(id, _)| is_same(id))
            .map(|(id, d)| (id.clone(), d.clone()))
            .collect();
        *new.built.lock() = built;
        new
    }

    fn all(&self) -> Vec<&Kind> {
        self.groups
            .values()
            .flat_map(|group| &group.kinds)
            .map(Arc::as_ref)
            .collect()
    }

    /// Body of `/openapi/v3`.
    pub(crate) fn index(&self) -> Value {
        let entry = |(path, group): (&String, &GroupVersion)| {
            let url = format!("/openapi/v3/{path}?hash={}", group.hash);
            (path.clone(), json!({"serverRelativeURL": url}))
        };
        json!({"paths": self.groups.iter().map(entry).collect::<Map<_, _>>()})
    }

    /// The document at `/openapi/v3/<path>` or `/openapi/v2`; `None` for an unknown group-version.
    /// The first call takes tens of milliseconds, so call it where blocking is allowed.
    pub(crate) fn document(&self, id: &DocumentId) -> Option<Document> {
        // Held while building, so that only one JSON tree is in memory at a time.
        let mut built = self.built.lock();
        if let Some(document) = built.get(id) {
            return Some(document.clone());
        }

        let document = match id {
            DocumentId::V3(path) => {
                let kinds = &self.groups.get(path)?.kinds;
                Document::json(&build_v3(
                    &kinds.iter().map(Arc::as_ref).collect::<Vec<_>>(),
                ))
            }
            DocumentId::V2(Encoding::Json) => Document::json(&build_v2(&self.all())),
            DocumentId::V2(Encoding::Protobuf) => {
                let message = gnostic::encode(&build_v2(&self.all()));
                Document::compressed(|gzip| {
                    gzip.write_all(&message)
                        .expect("writing to memory succeeds")
                })
            }
        };
        built.insert(id.clone(), document.clone());
        Some(document)
    }
}

/// `api/v1` or `apis/batch/v1`.
fn root(kind: &Kind) -> String {
    if kind.group.is_empty() {
        format!("api/{}", kind.version)
    } else {
        format!("apis/{}/{}", kind.group, kind.version)
    }
}

fn build_v3(kinds: &[&Kind]) -> Value {
    let (paths, schemas) = paths_and_schemas(kinds);
    json!({"openapi": "3.0.0", "info": info(), "paths": paths, "components": {"schemas": schemas}})
}

fn build_v2(kinds: &[&Kind]) -> Value {
    let (mut paths, mut schemas) = paths_and_schemas(kinds);
    for (name, _) in kinds.iter().filter_map(|kind| custom::schema(kind)) {
        if let Some(schema) = schemas.get_mut(&name) {
            custom::simplify_root(schema);
        }
    }
    v2::convert(&mut paths, &mut schemas);
    json!({"swagger": "2.0", "info": info(), "paths": paths, "definitions": schemas})
}

fn info() -> Value {
    json!({"title": "Kubernetes", "version": concat!("v", env!("CARGO_PKG_VERSION"))})
}

fn paths_and_schemas(kinds: &[&Kind]) -> (Map<String, Value>, Map<String, Value>) {
    let components = components::of(kinds);
    let mut paths = Map::new();
    for kind in kinds {
        paths::add(&mut paths, kind, &root(kind), &components);
    }
    (paths, components.schemas)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

#[cfg(test)]
mod tests;
