//! The generated schema table (`table.txt`), parsed on first use.
//!
//! It is text because 2,900 static structs would cost relocations and compile time, and because its
//! diff is readable when Kubernetes' types change. Parsing takes about a millisecond.
//! `cargo xtask schema-table` generates it, so a malformed line is a bug and panics.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::Value;

use crate::Gvk;

const JSON_SCHEMA: &str = "apiextensions.v1.JSONSchemaProps";

pub static TEXT: &str = include_str!("table.txt");
static TABLE: LazyLock<Table> = LazyLock::new(|| Table::parse(TEXT));

/// A message of the API: a kind or a part of one.
#[derive(Debug)]
pub struct Message {
    /// `core.v1.PodSpec`.
    pub name: &'static str,
    /// Has `apiVersion` and `kind`.
    pub is_kind: bool,
    /// Server-side apply replaces it as a whole, unless a field says otherwise.
    pub is_atomic: bool,
    /// Sorted by JSON name.
    fields: Box<[Field]>,
}

#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    /// Protobuf field number.
    pub tag: u16,
    /// Field numbers of the inlined Go structs that contain this field, outermost first.
    pub outer_tags: Box<[u16]>,
    pub shape: Shape,
    pub element: Element,
    /// A pointer in Go, which distinguishes zero from absent.
    pub is_pointer: bool,
    /// Go's JSON always contains it, even if it is zero.
    pub is_required: bool,
    /// A list in a map, which protobuf wraps in a message.
    pub is_wrapped: bool,
    pub patch: Patch,
    /// How server-side apply merges a list.
    pub list: List,
    /// How server-side apply merges an object or a map, if that differs from the message's or a
    /// map's own way.
    pub merge: Option<Merge>,
    /// Value of an absent field.
    pub default: Option<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    One,
    List,
    Map,
    MapOfLists,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    String,
    Int32,
    Int64,
    Double,
    Bool,
    Bytes,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    /// Any JSON, carried as bytes.
    Raw,
    /// `fieldsV1`: any JSON object, carried as bytes.
    Fields,
    Message(MessageId),
    /// A JSON schema or something simpler, as in a CustomResourceDefinition.
    SchemaOr(Simpler, MessageId),
}

/// What may replace a JSON schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Simpler {
    Bool,
    /// A list of schemas.
    List,
    Strings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId(u16);

/// How strategic merge patch treats the field. By default, objects merge and lists are replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    pub strategy: Strategy,
    /// `$retainKeys` applies: fields that it does not list are removed.
    pub is_retain_keys: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    #[default]
    Default,
    /// Replace the whole object.
    Replace,
    /// Merge as a set of scalars.
    MergeSet,
    /// Merge objects by this key.
    MergeBy(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum List {
    /// Replaced as a whole.
    Atomic,
    /// Each scalar has its owners.
    Set,
    /// Each object has its owners. These fields identify it.
    Map(Box<[Box<str>]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Replaced as a whole.
    Atomic,
    /// Each field has its owners.
    Granular,
}

#[derive(Debug)]
pub struct Table {
    messages: Vec<Message>,
    /// The API versions of each kind, such as `batch/v1` or, in the core group, `/v1`.
    kinds: HashMap<&'static str, Vec<(&'static str, MessageId)>>,
    names: HashMap<&'static str, MessageId>,
}

impl Message {
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.position(name).map(|at| &self.fields[at])
    }

    /// The place of a field in [`Self::fields`].
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        // Lengths differ far more often than not, so this compares fewer bytes than a binary
        // search.
        self.fields
            .iter()
            .position(|field| field.name.len() == name.len() && field.name == name)
    }

    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// `PodSpec`.
    pub fn short_name(&self) -> &'static str {
        self.name
            .rsplit_once('.')
            .expect("message names include a package")
            .1
    }
}

impl Table {
    pub fn get() -> &'static Self {
        &TABLE
    }

    pub fn message(&self, id: MessageId) -> &Message {
        &self.messages[usize::from(id.0)]
    }

    /// `core.v1.PodSpec`.
    pub fn named(&self, name: &str) -> Option<&Message> {
        self.names.get(name).map(|id| self.message(*id))
    }

    /// The message of a kind. `DeleteOptions` and `Status` exist in every group.
    pub fn kind(&self, gvk: &Gvk) -> Option<&Message> {
        self.kind_in(&gvk.group, &gvk.version, &gvk.kind)
    }

    /// Works like [`Self::kind`].
    pub fn kind_in(&self, group: &str, version: &str, kind: &str) -> Option<&Message> {
        if let "DeleteOptions" | "Status" = kind {
            return self.named(&format!("meta.v1.{kind}"));
        }

        let served = |(api_version, _): &&(&str, MessageId)| {
            api_version.split_once('/') == Some((group, version))
        };
        self.kinds
            .get(kind)?
            .iter()
            .find(served)
            .map(|(_, id)| self.message(*id))
    }

    fn parse(text: &'static str) -> Self {
        let heads = || text.lines().filter(|line| !line.starts_with([' ', '#']));
        // Number all messages first: a field may refer to one further down.
        let names: HashMap<&str, MessageId> = heads()
            .enumerate()
            .map(|(at, line)| {
                (
                    word(line, 0),
                    MessageId(u16::try_from(at).expect("fewer than 65,536 messages")),
                )
            })
            .collect();

        let mut table = Self {
            messages: Vec::with_capacity(names.len()),
            kinds: HashMap::new(),
            names,
        };
        let mut fields = Vec::new();
        let mut lines = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .peekable();
        while let Some(head) = lines.next() {
            while let Some(line) = lines.next_if(|line| line.starts_with(' ')) {
                fields.push(parse_field(line.trim_start(), &table.names));
            }
            fields.sort_unstable_by_key(|field: &Field| field.name);

            let mut words = head.split(' ');
            let name = words.next().expect("a head has a name");
            let mut message = Message {
                name,
                is_kind: false,
                is_atomic: false,
                fields: fields.drain(..).collect(),
            };
            for word in words {
                match word.rsplit_once('/') {
                    Some((api_version, kind)) => {
                        message.is_kind = true;
                        table
                            .kinds
                            .entry(kind)
                            .or_default()
                            .push((api_version, table.names[name]));
                    }
                    None => message.is_atomic = word == "atomic",
                }
            }
            table.messages.push(message);
        }
        table
    }
}

fn word(line: &str, at: usize) -> &str {
    line.split(' ')
        .nth(at)
        .expect("the table has no short lines")
}

fn parse_field(line: &'static str, names: &HashMap<&'static str, MessageId>) -> Field {
    let mut tags: Vec<u16> = word(line, 1)
        .split('.')
        .map(|tag| tag.parse().expect("tags are numbers"))
        .collect();
    let type_ = word(line, 2);
    let element = type_.trim_start_matches(['[', ']', '{', '}']);
    let shape = match &type_[..type_.len() - element.len()] {
        "" => Shape::One,
        "[]" => Shape::List,
        "{}" => Shape::Map,
        "{}[]" => Shape::MapOfLists,
        other => panic!("unknown shape {other} in the schema table"),
    };

    let mut field = Field {
        name: word(line, 0),
        tag: tags.pop().expect("every field has a tag"),
        outer_tags: tags.into(),
        shape,
        element: parse_element(element, names),
        is_pointer: false,
        is_required: false,
        is_wrapped: false,
        patch: Patch::default(),
        list: List::Atomic,
        merge: None,
        default: None,
    };

    for flag in line.split(' ').skip(3) {
        match flag.split_once('=').unwrap_or((flag, "")) {
            ("pointer", _) => field.is_pointer = true,
            ("required", _) => field.is_required = true,
            ("wrapped", _) => field.is_wrapped = true,
            ("atomic", _) => field.merge = Some(Merge::Atomic),
            ("granular", _) => field.merge = Some(Merge::Granular),
            ("patch", strategy) => field.patch = parse_patch(strategy),
            ("list", type_) => field.list = parse_list(type_),
            ("default", json) => {
                field.default = Some(serde_json::from_str(json).expect("defaults are JSON"))
            }
            _ => panic!("unknown flag {flag} in the schema table"),
        }
    }
    field
}

fn parse_element(element: &str, names: &HashMap<&'static str, MessageId>) -> Element {
    match element {
        "string" => Element::String,
        "int32" => Element::Int32,
        "int64" => Element::Int64,
        "double" => Element::Double,
        "bool" => Element::Bool,
        "bytes" => Element::Bytes,
        "quantity" => Element::Quantity,
        "intorstring" => Element::IntOrString,
        "time" => Element::Time,
        "microtime" => Element::MicroTime,
        "raw" => Element::Raw,
        "fields" => Element::Fields,
        "schemaorbool" => Element::SchemaOr(Simpler::Bool, names[JSON_SCHEMA]),
        "schemaorlist" => Element::SchemaOr(Simpler::List, names[JSON_SCHEMA]),
        "schemaorstrings" => Element::SchemaOr(Simpler::Strings, names[JSON_SCHEMA]),
        message => Element::Message(
            *names
                .get(message)
                .unwrap_or_else(|| panic!("{message} is missing in the schema table")),
        ),
    }
}

fn parse_list(text: &'static str) -> List {
    match text.split_once(':') {
        Some(("map", keys)) => List::Map(keys.split(',').map(Box::from).collect()),
        None if text == "set" => List::Set,
        _ => panic!("unknown list type {text} in the schema table"),
    }
}

fn parse_patch(text: &'static str) -> Patch {
    let (strategies, key) = text
        .split_once(':')
        .map_or((text, None), |(s, key)| (s, Some(key)));
    let mut patch = Patch::default();
    for strategy in strategies.split('+') {
        match (strategy, key) {
            ("merge", Some(key)) => patch.strategy = Strategy::MergeBy(key),
            ("merge", None) => patch.strategy = Strategy::MergeSet,
            ("replace", _) => patch.strategy = Strategy::Replace,
            ("retainKeys", _) => patch.is_retain_keys = true,
            (other, _) => panic!("unknown patch strategy {other} in the schema table"),
        }
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_looked_up_by_group_and_version() {
        let table = Table::get();

        assert_eq!(
            table.kind(&Gvk::new("", "v1", "Pod")).unwrap().name,
            "core.v1.Pod"
        );
        assert_eq!(
            table.kind(&Gvk::new("batch", "v1", "Job")).unwrap().name,
            "batch.v1.Job"
        );
        assert_eq!(
            table
                .kind(&Gvk::new("batch", "v1", "DeleteOptions"))
                .unwrap()
                .name,
            "meta.v1.DeleteOptions"
        );
        assert!(table.kind(&Gvk::new("", "v2", "Pod")).is_none());
        assert!(table.kind(&Gvk::new("", "v1", "PodSpec")).is_none());
    }

    #[test]
    fn merge_keys_belong_to_the_lists_field() {
        let table = Table::get();
        let pod = table.named("core.v1.PodSpec").unwrap();
        assert_eq!(
            pod.field("containers").unwrap().patch.strategy,
            Strategy::MergeBy("name")
        );
        assert_eq!(
            pod.field("tolerations").unwrap().patch.strategy,
            Strategy::Default
        );
        assert!(pod.field("volumes").unwrap().patch.is_retain_keys);

        let service = table.named("core.v1.ServiceSpec").unwrap();
        assert_eq!(
            service.field("ports").unwrap().patch.strategy,
            Strategy::MergeBy("port")
        );

        let metadata = table.named("meta.v1.ObjectMeta").unwrap();
        assert_eq!(
            metadata.field("finalizers").unwrap().patch.strategy,
            Strategy::MergeSet
        );
    }

    #[test]
    fn apply_merges_by_field_and_by_message() {
        let table = Table::get();
        let container = table.named("core.v1.Container").unwrap();
        assert_eq!(
            container.field("ports").unwrap().list,
            List::Map(["containerPort".into(), "protocol".into()].into())
        );
        assert_eq!(container.field("args").unwrap().list, List::Atomic);

        let port = table.named("core.v1.ContainerPort").unwrap();
        assert_eq!(port.field("protocol").unwrap().default, Some("TCP".into()));
        assert_eq!(
            table
                .named("meta.v1.ObjectMeta")
                .unwrap()
                .field("finalizers")
                .unwrap()
                .list,
            List::Set
        );
        assert!(table.named("core.v1.ObjectReference").unwrap().is_atomic);

        let volume = table.named("core.v1.PersistentVolumeSpec").unwrap();
        assert_eq!(
            volume.field("claimRef").unwrap().merge,
            Some(Merge::Granular)
        );
    }

    /// The decoder looks up fields by their tags.
    #[test]
    fn protobuf_tags_are_unique_in_a_message() {
        for message in &Table::get().messages {
            let mut places: Vec<_> = message
                .fields()
                .iter()
                .filter(|f| f.tag != 0)
                .map(|f| (&f.outer_tags, f.tag))
                .collect();
            let before = places.len();
            places.sort_unstable();
            places.dedup();
            assert_eq!(places.len(), before, "{}", message.name);
        }
    }
}
