//! Why an application is broken, for `kontiki why`, `kontiki status` and the web view.
//!
//! [`survey`] reads what the user may read into a [`snapshot`]. From there on all is pure: [`pods`],
//! [`workloads`], [`network`], [`claims`] and [`deletions`] each name a cause and its suspects, and
//! [`culprit`] looks for the change of a suspect that came just before.

mod claims;
mod culprit;
mod deletions;
mod kind;
mod lost_volumes;
mod network;
mod pods;
pub mod secrets;
mod snapshot;
mod survey;
#[cfg(test)]
mod tests;
mod workloads;

use std::collections::BTreeSet;
use std::fmt;

use k8s_openapi::jiff::Timestamp;
use kontiki_control::history::{Change, Verb};
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_rules::text::escaped;
use serde::Serialize;

use self::culprit::Suspect;
use self::snapshot::Snapshot;
pub use self::survey::{diagnose, kind_named};
use crate::history::{author, title};
use crate::text::age;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Name {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// Root causes come before their consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Cause {
    DeadWebhook,
    MissingObject,
    MissingKey,
    Image,
    OutOfMemory,
    Exit,
    Probe,
    LostVolume,
    NoRoom,
    Quota,
    UnboundClaim,
    Refused,
    Selector,
    Port,
    Finalizer,
    NotReady,
    NoReplicas,
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The object that the finding is about. For a pod, this is its workload.
    pub object: Name,
    pub cause: Cause,
    pub sentence: String,
    /// The affected pods, the earliest first.
    pub pods: Vec<String>,
    /// The last change by a user that can have caused it.
    pub change: Option<Change>,
    /// Such as `v1/configmaps`.
    #[serde(skip)]
    pub collection: String,
    /// What else suffers from it, such as the Service in front.
    #[serde(skip)]
    affected: BTreeSet<Name>,
    /// Whether the state may be intended. Such a finding is reported only when the user asks about
    /// this object.
    #[serde(skip)]
    is_quiet: bool,
    #[serde(skip)]
    suspects: Vec<Suspect>,
    /// When it began, if that is known.
    #[serde(skip)]
    since: Option<Timestamp>,
}

/// A cause, before it is known where to report it.
#[derive(Clone, Debug)]
struct Trouble {
    cause: Cause,
    sentence: String,
    suspects: Vec<Suspect>,
}

#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    findings: Vec<Finding>,
    /// The resources that the user may not list.
    pub unread: Vec<&'static str>,
}

impl Diagnosis {
    fn of(snapshot: &Snapshot) -> Self {
        let mut findings = workloads::findings(snapshot);
        findings.extend(claims::findings(snapshot));
        network::add_findings(snapshot, &mut findings);
        findings.extend(deletions::findings(snapshot));

        for finding in &mut findings {
            finding.change = culprit::find(finding, &snapshot.changes).cloned();
        }
        findings.sort_by(|one, other| (one.cause, &one.object).cmp(&(other.cause, &other.object)));
        Self {
            findings,
            unread: snapshot.unread.clone(),
        }
    }

    /// What needs attention.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| !finding.is_quiet)
    }

    /// What is wrong with an object, or with something that it depends on.
    pub fn about<'a>(&'a self, object: &'a Name) -> impl Iterator<Item = &'a Finding> {
        self.findings
            .iter()
            .filter(move |finding| finding.concerns(object))
    }
}

impl Name {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(
            f,
            "{} {}{separator}{}",
            self.kind, self.namespace, self.name
        )
    }
}

impl Cause {
    pub fn label(self) -> &'static str {
        match self {
            Self::DeadWebhook => "Dead webhook",
            Self::MissingObject => "Missing object",
            Self::MissingKey => "Missing key",
            Self::Image => "No image",
            Self::OutOfMemory => "Out of memory",
            Self::Exit => "Crashing",
            Self::Probe => "Failing probe",
            Self::LostVolume => "Lost volume",
            Self::NoRoom => "No room",
            Self::Quota => "Over quota",
            Self::UnboundClaim => "Unbound claim",
            Self::Refused => "Pods refused",
            Self::Selector => "Selects nothing",
            Self::Port => "Wrong port",
            Self::Finalizer => "Stuck finalizer",
            Self::NotReady => "Not ready",
            Self::NoReplicas => "No replicas",
        }
    }
}

impl Trouble {
    fn new(cause: Cause, sentence: impl Into<String>) -> Self {
        let sentence: String = sentence.into();
        let sentence = format!("{}.", sentence.trim_end().trim_end_matches('.'));
        Self {
            cause,
            sentence,
            suspects: Vec::new(),
        }
    }

    fn suspecting(mut self, suspects: impl IntoIterator<Item = Suspect>) -> Self {
        self.suspects.extend(suspects);
        self
    }

    fn at(self, object: Name) -> Finding {
        Finding {
            collection: survey::collection_of(&object.kind)
                .unwrap_or_default()
                .to_owned(),
            object,
            cause: self.cause,
            sentence: self.sentence,
            pods: Vec::new(),
            change: None,
            affected: BTreeSet::new(),
            is_quiet: false,
            suspects: self.suspects,
            since: None,
        }
    }
}

impl Finding {
    fn concerns(&self, object: &Name) -> bool {
        let is_within = KindName::Namespace.is(&object.kind)
            && object.name == self.object.namespace
            && !self.is_quiet;
        self.object == *object || self.affected.contains(object) || is_within
    }

    /// `deleted Secret shop/db by ann, 2 min ago`.
    pub fn change_line(&self, now: Timestamp) -> Option<String> {
        let Change {
            time,
            subject,
            write,
            ..
        } = self.change.as_ref()?;
        let verb = if write.verb == Verb::Deleting {
            "deleted"
        } else {
            write.verb.name()
        };
        let ago = age(now.as_second() - time.as_second());
        Some(format!(
            "{verb} {} by {}, {ago} ago",
            title(&write.kind, subject),
            author(&write.user)
        ))
    }

    /// Returns the change that is to blame, if undo can take it back.
    pub fn undoable(&self) -> Option<&Change> {
        // An object that is being deleted can be restored only once it is gone.
        if self.cause == Cause::Finalizer {
            return None;
        }

        self.change
            .as_ref()
            .filter(|change| change.write.verb != Verb::Created && change.write.omitted.is_none())
    }

    pub fn undo_command(&self) -> Option<String> {
        let Change {
            version,
            subject,
            write,
            ..
        } = self.undoable()?;
        let namespace = match subject.namespace.as_str() {
            "" => String::new(),
            namespace => format!(" -n {namespace}"),
        };
        let point = if write.verb == Verb::Updated {
            format!(" --before {version}")
        } else {
            String::new()
        };
        Some(format!(
            "kontiki undo{namespace} {}/{}{point}",
            subject.resource, subject.name
        ))
    }

    /// Formats the finding for a terminal.
    pub fn text(&self, now: Timestamp) -> String {
        let pods = match &self.pods[..] {
            [] => String::new(),
            _ if KindName::Pod.is(&self.object.kind) => String::new(),
            [pod] => format!(" (pod {pod})"),
            [pod, ..] => format!(" ({} pods, first {pod})", self.pods.len()),
        };
        let head = format!("{}{pods}: {}", self.object, self.sentence);
        format!("{}\n{}", escaped(&head), self.change_text(now))
    }

    pub fn change_text(&self, now: Timestamp) -> String {
        let mut text = String::new();
        if let Some((line, Change { write, .. })) = self.change_line(now).zip(self.change.as_ref())
        {
            text += &format!("  Last change before: {}\n", escaped(&line));
            if write.verb == Verb::Updated {
                text += &crate::diff::text(&write.before, &write.after);
            }
        }
        if let Some(command) = self.undo_command() {
            text += &format!("  Undo: {}\n", escaped(&command));
        }
        text
    }
}
