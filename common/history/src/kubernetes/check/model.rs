//! What a request does to one object, if nothing else happens meanwhile.

use super::timeline::Change;
use crate::kubernetes::{Content, Name, Object, Request};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Writes(Content),
    Removes,
    NotFound,
    Conflict,
}

pub(super) fn effect(request: &Request, object: Option<&Object>) -> Effect {
    let Some(object) = object else {
        return match request {
            Request::Create { .. } | Request::Generate { .. } => Effect::Writes(Content::default()),
            _ => Effect::NotFound,
        };
    };

    match *request {
        Request::Get { .. } | Request::List(_) => Effect::Reads,
        Request::Create { .. } | Request::Generate { .. } => Effect::Conflict,
        Request::Update { version, .. } | Request::Delete { version, .. }
            if version.is_some_and(|version| version != object.version) =>
        {
            Effect::Conflict
        }
        Request::Update { content, .. } => Effect::Writes(content),
        Request::SetCount { count, .. } => Effect::Writes(Content {
            count,
            ..object.content
        }),
        Request::Append { mark, .. } => Effect::Writes(Content {
            marks: [object.content.marks[1], mark],
            ..object.content
        }),
        Request::Delete { .. } => Effect::Removes,
    }
}

pub(super) fn concerns(request: &Request, name: &Name) -> bool {
    match request {
        Request::Generate { mark } => name.0.starts_with(&mark.generate_name()),
        _ => request.name() == Some(name),
    }
}

/// Whether the request turns the state before the change into the state after it.
pub(super) fn makes(request: &Request, change: &Change<'_>) -> bool {
    let observed = change
        .after()
        .map_or(Effect::Removes, |object| Effect::Writes(object.content));
    effect(request, change.before) == observed && concerns(request, change.name())
}
