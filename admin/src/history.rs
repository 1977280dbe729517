//! Requests for the history of objects, and how its changes are named.

use anyhow::{Context as _, Result};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;
use kontiki_control::history::Subject;

use crate::api;

pub const UNDO_PATH: &str = "/kontiki/v1/undo";

/// Reads an argument such as `deployment/web`.
pub fn subject(object: &str, namespace: String) -> Result<Subject> {
    let (resource, name) = object
        .split_once('/')
        .filter(|(kind, name)| !kind.is_empty() && !name.is_empty())
        .context("name the object as KIND/NAME, such as deployment/web")?;
    Ok(Subject {
        resource: resource.to_owned(),
        namespace,
        name: name.to_owned(),
    })
}

pub fn path(subject: &Subject, since: &str, limit: usize) -> String {
    let Subject {
        resource,
        namespace,
        name,
    } = subject;
    let limit = limit.to_string();
    let query = [
        ("resource", &**resource),
        ("namespace", namespace),
        ("name", name),
        ("since", since),
        ("limit", &limit),
    ];
    api::with_query("/kontiki/v1/history", &query)
}

pub fn forget_path(subject: &Subject, is_dry_run: bool) -> String {
    let mut query = vec![
        ("resource", subject.resource.as_str()),
        ("namespace", &subject.namespace),
        ("name", &subject.name),
    ];
    query.extend(is_dry_run.then_some(("dryRun", "All")));
    api::with_query("/kontiki/v1/history/forget", &query)
}

/// `Deployment shop/web`.
pub fn title(
    kind: &str,
    Subject {
        namespace, name, ..
    }: &Subject,
) -> String {
    if namespace.is_empty() {
        format!("{kind} {name}")
    } else {
        format!("{kind} {namespace}/{name}")
    }
}

/// The cluster's own components go by their short names.
pub fn author(user: &str) -> &str {
    let prefixes = ["system:serviceaccount:kube-system:", "system:"];
    let short = prefixes
        .iter()
        .find_map(|prefix| user.strip_prefix(prefix))
        .filter(|short| !short.contains(':'));
    if user.is_empty() {
        "unknown"
    } else {
        short.unwrap_or(user)
    }
}

pub fn local(time: Timestamp, format: &str) -> String {
    time.to_zoned(TimeZone::system())
        .strftime(format)
        .to_string()
}
