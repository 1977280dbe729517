//! `authorizer`: policies may ask whether the caller is allowed to do something.

use std::fmt;
use std::rc::Rc;

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::Called;

/// What an authorizer is asked. Only `path` is set for a URL, the others for a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// Namespace and name, if the question is not about the caller.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    pub path: String,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub is_allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}

/// A question under construction.
#[derive(Clone)]
pub struct Access<'v> {
    ask: Rc<dyn Fn(&Question) -> Decision + 'v>,
    question: Question,
    /// About the resource of the request.
    request: Rc<Question>,
}

impl fmt::Debug for Access<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.question.fmt(f)
    }
}

impl<'v> Value<'v> {
    /// The variable `authorizer`. `request` describes the resource of the request, for
    /// `authorizer.requestResource`.
    pub fn authorizer(ask: impl Fn(&Question) -> Decision + 'v, request: Question) -> Self {
        let access = Access {
            ask: Rc::new(ask),
            question: Question::default(),
            request: Rc::new(request),
        };
        Self::Access(Rc::new(access))
    }
}

impl Access<'_> {
    pub(in crate::structural::cel) fn request_resource(&self) -> Self {
        Self {
            question: self.request.as_ref().clone(),
            ..self.clone()
        }
    }
}

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    match args {
        [Value::Decision(decision)] => Some(Ok(match function {
            "allowed" => Value::Bool(decision.is_allowed),
            "reason" => decision.reason.clone().into(),
            "errored" => Value::Bool(decision.error.is_some()),
            "error" => decision.error.clone().unwrap_or_default().into(),
            _ => return None,
        })),
        [Value::Access(access), Value::String(text), rest @ ..] => {
            access_call(function, access, text, rest, budget)
        }
        _ => None,
    }
}

fn access_call<'v>(
    function: &str,
    access: &Access<'v>,
    text: &str,
    rest: &[Value<'v>],
    budget: &mut Budget,
) -> Called<'v> {
    let mut access = access.clone();
    let text = text.to_owned();
    let question = &mut access.question;

    match (function, rest) {
        ("serviceAccount", [Value::String(name)]) => {
            question.service_account = Some((text, name.to_string()))
        }
        (_, [_, ..]) => return None,
        ("path", []) if text.is_empty() => {
            return Some(Err(Error::failed("path must not be empty")));
        }
        ("path", []) => question.path = text,
        ("group", []) => question.group = text,
        ("resource", []) if text.is_empty() => {
            return Some(Err(Error::failed("resource must not be empty")));
        }
        ("resource", []) => question.resource = text,
        ("subresource", []) => question.subresource = text,
        ("namespace", []) => question.namespace = text,
        ("name", []) => question.name = text,
        ("fieldSelector", []) => question.field_selector = text,
        ("labelSelector", []) => question.label_selector = text,
        ("check", []) => {
            question.verb = text;
            // As expensive as in Kubernetes: an expression may ask twice.
            let charged = budget.charge(350_000);
            return Some(
                charged.map(|()| Value::Decision(Rc::new((access.ask)(&access.question)))),
            );
        }
        _ => return None,
    }
    Some(Ok(Value::Access(Rc::new(access))))
}
