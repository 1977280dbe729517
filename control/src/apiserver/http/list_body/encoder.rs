//! Encodes a list chunk by chunk, in any format and encoding.
//!
//! The chunks add up to the same bytes as the list would have if it were encoded at once.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::table;
use kontiki_schema::protobuf::ListEncoder;
use kontiki_schema::status::ApiError;
use kontiki_schema::{Gvk, yaml};
use serde_json::{Value, json};

use crate::apiserver::api::Items;
use crate::apiserver::http::negotiate::{self, Encoding, Format};
use crate::apiserver::http::respond;
use crate::apiserver::watch_cache::Entry;
use crate::object::without_type;
use crate::{clock, limits};

#[derive(Clone)]
pub(super) struct Encoder {
    view: View,
    syntax: Syntax,
    items: Items,
    /// The start of the next chunk.
    out: Vec<u8>,
    has_ended: bool,
}

/// What the list shows of its objects.
#[derive(Clone)]
struct View {
    kind: Arc<Kind>,
    format: Format,
    /// The time is for the ages in a Table.
    now: String,
    /// An item that starts like this loses its type without being parsed.
    typed_start: String,
}

#[derive(Clone)]
enum Syntax {
    Json {
        has_items: bool,
    },
    /// Only for a list that has items.
    Yaml,
    Protobuf {
        list: ListEncoder,
        /// What the head has announced, less what has been written.
        size_left: usize,
    },
}

impl Encoder {
    /// # Errors
    /// For protobuf, which has to read all items first. 406 if the kind has none.
    pub(super) async fn new(
        kind: &Arc<Kind>,
        format: Format,
        encoding: Encoding,
        metadata: Value,
        items: Items,
    ) -> Result<Self, ApiError> {
        let view = View::new(kind, format);
        let empty = view.empty_list(metadata);
        let (syntax, head) = match encoding {
            Encoding::Json => (Syntax::Json { has_items: false }, json_head(&empty)),
            Encoding::Yaml => (Syntax::Yaml, yaml_head(empty)),
            Encoding::Protobuf => protobuf_head(&view, &empty, items.clone()).await?,
        };

        Ok(Self {
            view,
            syntax,
            items,
            out: head,
            has_ended: false,
        })
    }

    /// The whole list.
    pub(super) async fn joined(mut self) -> Result<Bytes, ApiError> {
        if self.is_copying() {
            self.out.reserve(self.items.size());
        }
        Ok(self.next_chunk(usize::MAX).await?.unwrap_or_default())
    }

    /// The size of all chunks, for which it encodes a copy.
    pub(super) async fn measure(&self) -> Result<usize, ApiError> {
        let mut copy = self.clone();
        let mut size = 0;
        while let Some(chunk) = copy.next_chunk(limits::LIST_CHUNK_SIZE).await? {
            size += chunk.len();
        }
        Ok(size)
    }

    /// Encodes objects until they amount to `size` in the cache, which bounds the work in any
    /// format. `None` after the last chunk.
    pub(super) async fn next_chunk(&mut self, size: usize) -> Result<Option<Bytes>, ApiError> {
        if self.has_ended {
            return Ok(None);
        }

        let mut taken = 0;
        while taken < size {
            let Some(entry) = self.items.next().await? else {
                self.finish()?;
                break;
            };
            self.write_item(&entry)?;
            taken += entry.json.len();
        }

        // Megabytes of objects may become a few rows, for which the connection always has room.
        if !self.has_ended && !self.is_copying() {
            tokio::task::yield_now().await;
        }
        Ok(Some(std::mem::take(&mut self.out).into()))
    }

    fn is_copying(&self) -> bool {
        self.view.format == Format::Json && matches!(self.syntax, Syntax::Json { .. })
    }

    fn write_item(&mut self, entry: &Entry) -> Result<(), ApiError> {
        let Self { view, out, .. } = self;
        match &mut self.syntax {
            Syntax::Json { has_items } => {
                if std::mem::replace(has_items, true) {
                    out.push(b',');
                }
                view.write_json(out, entry);
            }
            Syntax::Yaml => {
                // Within a field, the item gets the indentation that it has in the list.
                let text = yaml::to_string(&json!({"items": [view.item(entry)]}));
                let (_, item) = text.split_once('\n').expect("the field has a line");
                out.extend_from_slice(item.as_bytes());
            }
            Syntax::Protobuf { list, size_left } => {
                let start = out.len();
                list.write_item(out, &view.item(entry))
                    .ok_or_else(no_protobuf)?;
                *size_left = size_left
                    .checked_sub(out.len() - start)
                    .ok_or_else(other_size)?;
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), ApiError> {
        match self.syntax {
            Syntax::Json { .. } => self.out.extend_from_slice(b"]}\n"),
            Syntax::Yaml | Syntax::Protobuf { size_left: 0, .. } => {}
            Syntax::Protobuf { .. } => return Err(other_size()),
        }
        self.has_ended = true;
        Ok(())
    }
}

impl View {
    fn new(kind: &Arc<Kind>, format: Format) -> Self {
        let (name, api_version) = (&kind.kind, kind.api_version());
        Self {
            kind: kind.clone(),
            format,
            now: clock::now(),
            typed_start: format!(r#"{{"kind":"{name}","apiVersion":"{api_version}","#),
        }
    }

    /// The items are its last field.
    fn empty_list(&self, metadata: Value) -> Value {
        let Self { kind, now, .. } = self;
        match self.format {
            Format::Json => {
                let list_kind = match kind.strategy.custom() {
                    Some(custom) => custom.list_kind(),
                    None => &format!("{}List", kind.kind),
                };
                json!({"kind": list_kind, "apiVersion": kind.api_version(), "metadata": metadata, "items": []})
            }
            Format::Table(version, include) => {
                table::table(kind, version, metadata, &[], include, now)
            }
            Format::Partial(version) => table::partial_list(metadata, &[], version),
        }
    }

    fn item(&self, entry: &Entry) -> Value {
        let object = entry.object();
        match self.format {
            Format::Json if self.repeats_type() => object,
            Format::Json => without_type(object),
            Format::Table(version, include) => {
                table::row(&self.kind, version, &object, include, &self.now)
            }
            Format::Partial(version) => table::partial(&object, version),
        }
    }

    /// Writes [`Self::item`], from the cached bytes if possible.
    fn write_json(&self, out: &mut Vec<u8>, entry: &Entry) {
        if self.format == Format::Json {
            if self.repeats_type() {
                return out.extend_from_slice(&entry.json);
            }
            if let Some(rest) = entry.json.strip_prefix(self.typed_start.as_bytes()) {
                out.push(b'{');
                return out.extend_from_slice(rest);
            }
        }
        serde_json::to_writer(out, &self.item(entry)).expect("JSON values serialize");
    }

    /// As upstream, only custom resources repeat their kind in each item.
    fn repeats_type(&self) -> bool {
        self.kind.strategy.custom().is_some()
    }
}

fn json_head(empty: &Value) -> Vec<u8> {
    let empty = respond::encoded(empty);
    let head = empty.strip_suffix(b"]}");
    head.expect("the items are the last field").to_vec()
}

fn yaml_head(mut empty: Value) -> Vec<u8> {
    let fields = empty.as_object_mut().expect("a list is an object");
    let items = fields.keys().next_back().expect("it has fields").clone();
    fields.shift_remove(&items);
    format!("{}{items}:\n", yaml::to_string(&empty)).into()
}

/// The head has the size of all items. As upstream, a first pass measures them.
async fn protobuf_head(
    view: &View,
    empty: &Value,
    mut items: Items,
) -> Result<(Syntax, Vec<u8>), ApiError> {
    let text = |field: &str| empty[field].as_str().unwrap_or_default();
    let gvk = Gvk::from_api_version(text("apiVersion"), text("kind"));
    let list = ListEncoder::new(&gvk).ok_or_else(no_protobuf)?;

    let mut size = 0;
    let mut taken = 0;
    while let Some(entry) = items.next().await? {
        let mut item = Vec::new();
        list.write_item(&mut item, &view.item(&entry))
            .ok_or_else(no_protobuf)?;
        size += item.len();
        drop(item);

        taken += entry.json.len();
        if taken >= limits::LIST_CHUNK_SIZE {
            taken = 0;
            tokio::task::yield_now().await;
        }
    }

    let head = list.head(empty, size).ok_or_else(no_protobuf)?;
    let syntax = Syntax::Protobuf {
        list,
        size_left: size,
    };
    Ok((syntax, head))
}

fn no_protobuf() -> ApiError {
    negotiate::not_acceptable(&[negotiate::JSON, negotiate::YAML])
}

/// A conversion webhook may answer differently when it is asked again.
fn other_size() -> ApiError {
    ApiError::internal("the list has changed its size while it was read")
}
