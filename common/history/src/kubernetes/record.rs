//! A history: every request with its outcome, and every watch.
//!
//! Times count from the start of the run, on one clock. Nobody else writes the run's objects.
//!
//! `kontiki bench verify --save` writes these records as JSON. So to rename a field or a variant
//! makes a new version of that format.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) const NOT_FOUND: u16 = 404;
pub(super) const CONFLICT: u16 = 409;

/// The versions of one resource are numbers, and ascend with its changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResourceVersion(pub u64);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name(pub String);

/// Tells an object from an earlier one of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Uid(pub String);

/// A number that only one request and its repetitions use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(pub u64);

/// Many requests write equal contents, so a content does not name its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub count: u64,
    /// The last two marks that were appended, the older one first.
    pub marks: [Mark; 2],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub name: Name,
    pub uid: Uid,
    pub version: ResourceVersion,
    pub content: Content,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// A version from before the first operation. None of the objects exists at that version.
    pub version: ResourceVersion,
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
}

/// A request that is sent again is another operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub client: usize,
    pub server: usize,
    pub invoked: Duration,
    /// When the answer arrived, or the client gave up.
    pub completed: Duration,
    pub request: Request,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Get {
        name: Name,
    },
    List(ListForm),
    /// Creates an object with the default content.
    Create {
        name: Name,
    },
    /// Like `Create`, with a `generateName` that holds the mark.
    Generate {
        mark: Mark,
    },
    /// A PUT. The version is its precondition.
    Update {
        name: Name,
        version: Option<ResourceVersion>,
        content: Content,
    },
    /// A merge patch.
    SetCount {
        name: Name,
        count: u64,
    },
    /// A JSON patch, which would change the object again if it were applied again.
    Append {
        name: Name,
        mark: Mark,
    },
    /// The version is its precondition.
    Delete {
        name: Name,
        version: Option<ResourceVersion>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListForm {
    /// A consistent list.
    Latest,
    /// A consistent list whose pages come from one server after the other.
    Paged {
        limit: u16,
    },
    Exact(ResourceVersion),
    NotOlderThan(ResourceVersion),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// 2xx.
    Done(Response),
    Failed(Status),
    /// The server has refused the connection, so the request was not sent.
    Unsent,
    /// The connection broke, or the client gave up.
    Unanswered(String),
    /// 2xx, with a body that no correct server sends.
    Malformed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Object(Object),
    List(List),
    Deleted(Uid),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    pub version: ResourceVersion,
    pub objects: Vec<Object>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub code: u16,
    pub has_retry_after: bool,
    pub message: String,
}

/// One watch request. A client that resumes starts another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    pub server: usize,
    pub invoked: Duration,
    /// Without a version, it asks for initial events.
    pub after: Option<ResourceVersion>,
    pub deliveries: Vec<(Duration, Delivery)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    /// All initial events, with the version of the bookmark that ends them.
    Initial(List),
    Event(Event),
    Bookmark(ResourceVersion),
    Malformed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub event_type: EventType,
    /// A deleted object has its last content, and the version of the deletion.
    pub object: Object,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

impl Name {
    /// Objects with other names are not the run's, and are ignored.
    pub(super) const PREFIX: &str = "verify-";

    pub(super) fn fixed(number: u16) -> Self {
        Self(format!("{}{number}", Self::PREFIX))
    }

    pub(super) fn private(client: usize) -> Self {
        Self(format!("{}private-{client}", Self::PREFIX))
    }

    pub(super) fn is_private(&self) -> bool {
        let rest = self.0.strip_prefix(Self::PREFIX);
        rest.is_some_and(|rest| rest.starts_with("private-"))
    }
}

impl Mark {
    pub(super) fn generate_name(self) -> String {
        format!("{}generated-{}-", Name::PREFIX, self.0)
    }
}

impl Request {
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List(_))
    }

    pub(super) fn name(&self) -> Option<&Name> {
        match self {
            Self::List(_) | Self::Generate { .. } => None,
            Self::Get { name }
            | Self::Create { name }
            | Self::Update { name, .. }
            | Self::SetCount { name, .. }
            | Self::Append { name, .. }
            | Self::Delete { name, .. } => Some(name),
        }
    }
}

impl Outcome {
    /// Whether a write may have taken effect, or still may.
    pub fn is_unknown(&self) -> bool {
        match self {
            Self::Done(_) | Self::Unsent => false,
            Self::Failed(status) => !status.is_refusal(),
            Self::Unanswered(_) | Self::Malformed(_) => true,
        }
    }

    pub fn version(&self) -> Option<ResourceVersion> {
        match self {
            Self::Done(Response::Object(object)) => Some(object.version),
            Self::Done(Response::List(list)) => Some(list.version),
            Self::Done(Response::Deleted(_))
            | Self::Failed(_)
            | Self::Unsent
            | Self::Unanswered(_)
            | Self::Malformed(_) => None,
        }
    }
}

impl Status {
    /// Whether client-go sends the request again by itself.
    pub(super) fn invites_retry(&self) -> bool {
        self.has_retry_after && (self.code == 429 || self.code >= 500)
    }

    /// Whether it promises that the request has no effect.
    fn is_refusal(&self) -> bool {
        (400..500).contains(&self.code) || self.invites_retry()
    }
}

impl Delivery {
    /// The version after which a client resumes.
    pub fn version(&self) -> Option<ResourceVersion> {
        match self {
            Self::Initial(list) => Some(list.version),
            Self::Event(event) => Some(event.object.version),
            Self::Bookmark(version) => Some(*version),
            Self::Malformed(_) => None,
        }
    }
}
