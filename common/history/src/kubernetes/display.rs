//! Operations as lines of a timeline. Resource versions are `r42`, marks `m17`.

use std::fmt::{self, Display, Formatter};

use super::{
    Content, ListForm, Mark, Name, Object, Operation, Outcome, Request, ResourceVersion, Response,
    Uid,
};

/// The start of a UID is enough to tell a few apart.
const UID_LENGTH_SHOWN: usize = 8;

impl Display for Operation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.3} to {:.3} s, client {} on server {}: {}: {}",
            self.invoked.as_secs_f64(),
            self.completed.as_secs_f64(),
            self.client,
            self.server,
            self.request,
            self.outcome
        )
    }
}

impl Display for Request {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let precondition = |version: &Option<ResourceVersion>| {
            version.map_or_else(String::new, |version| format!(" at {version}"))
        };

        match self {
            Self::Get { name } => write!(f, "get {name}"),
            Self::List(ListForm::Latest) => write!(f, "list"),
            Self::List(ListForm::Paged { limit }) => write!(f, "list in pages of {limit}"),
            Self::List(ListForm::Exact(version)) => write!(f, "list at {version}"),
            Self::List(ListForm::NotOlderThan(version)) => write!(f, "list at {version} or later"),
            Self::Create { name } => write!(f, "create {name}"),
            Self::Generate { mark } => write!(f, "create {}*", mark.generate_name()),
            Self::Update {
                name,
                version,
                content,
            } => write!(f, "update {name}{} to {content}", precondition(version)),
            Self::SetCount { name, count } => write!(f, "set the count of {name} to {count}"),
            Self::Append { name, mark } => write!(f, "append {mark} to {name}"),
            Self::Delete { name, version } => write!(f, "delete {name}{}", precondition(version)),
        }
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(Response::Object(object)) => write!(f, "{object}"),
            Self::Done(Response::List(list)) => {
                write!(f, "{} objects at {}", list.objects.len(), list.version)
            }
            Self::Done(Response::Deleted(uid)) => write!(f, "deleted {uid}"),
            Self::Failed(status) if status.has_retry_after => {
                write!(f, "{} with Retry-After, {}", status.code, status.message)
            }
            Self::Failed(status) => write!(f, "{}, {}", status.code, status.message),
            Self::Unsent => write!(f, "connection refused"),
            Self::Unanswered(why) => write!(f, "no answer, {why}"),
            Self::Malformed(body) => write!(f, "malformed answer {body}"),
        }
    }
}

impl Display for Object {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            uid,
            version,
            content,
        } = self;
        write!(f, "{name} ({uid}) at {version} with {content}")
    }
}

impl Display for Content {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [older, newer] = self.marks;
        write!(f, "count {} [{older} {newer}]", self.count)
    }
}

impl Display for Name {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Display for Uid {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:.UID_LENGTH_SHOWN$}", self.0)
    }
}

impl Display for Mark {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl Display for ResourceVersion {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}
