//! Reads the annotations that were written for other Ingress controllers, and keeps track of those
//! that nobody read.
//!
//! Each feature takes its annotations from a [`Reader`]. An Ingress with a remaining one that may
//! restrict access is closed, because serving it would expose what its author has protected. The
//! others have no effect, and get a warning.

use std::collections::{BTreeMap, HashSet};

use super::{Ingress, annotation};

/// Annotation of an Ingress: the annotations, separated by commas, without which it is safe to
/// serve.
const IGNORED_ANNOTATION: &str = "kontiki/ignored-annotations";

pub(super) const NGINX: &str = "nginx.ingress.kubernetes.io";
/// The prefixes of the annotations of well-known controllers.
const CONTROLLERS: &[&str] = &[
    NGINX,
    "alb.ingress.kubernetes.io",
    "haproxy-ingress.github.io",
    "haproxy.org",
    "ingress.kubernetes.io",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "traefik.ingress.kubernetes.io",
];
/// These turn on authentication, take part in it, or refer to objects that may.
const GUARDS: &[&str] = &[
    "auth-proxy-set-headers",
    "auth-secret",
    "auth-tls-secret",
    "auth-type",
    "auth-url",
    "basic-auth-secret",
    "jwt-key",
    "mutual-authentication",
    "oauth",
    "plugins",
    "router.middlewares",
    "router.tls.options",
    "security-groups",
];
/// Starts of nginx's directives with which a snippet restricts nothing.
const HARMLESS_DIRECTIVES: &[&str] = &[
    "add_header",
    "client_",
    "gzip",
    "more_",
    "proxy_",
    "server_tokens",
];

/// The error completes a sentence whose subject is the annotation.
pub(super) type Parsed<T> = Result<T, String>;

/// Names without a prefix are those of ingress-nginx.
pub(super) struct Reader<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    warnings: Vec<String>,
    closed: Option<String>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(ingress: &'a Ingress) -> Self {
        let ignored = annotation(&ingress.metadata, IGNORED_ANNOTATION).unwrap_or_default();
        let ignored: HashSet<&str> = list(ignored).collect();

        let all = ingress
            .metadata
            .annotations
            .iter()
            .flatten()
            .map(|(key, value)| (key.as_str(), value.trim()));
        let is_known = |key: &str| {
            key.split_once('/')
                .is_some_and(|(prefix, _)| CONTROLLERS.contains(&prefix))
        };
        // Charts leave annotations empty to turn them off.
        let unread =
            all.filter(|(key, value)| is_known(key) && !value.is_empty() && !ignored.contains(key));

        Self {
            unread: unread.collect(),
            warnings: Vec::new(),
            closed: None,
        }
    }

    /// Leaves the annotation unread.
    pub(super) fn peek(&self, name: &str) -> Option<&'a str> {
        self.unread.get(key(name).as_str()).copied()
    }

    pub(super) fn take(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(key(name).as_str())
    }

    /// The keys and values of the annotations that any controller has under one of these names.
    pub(super) fn take_any(&mut self, names: &[&str]) -> Vec<(&'a str, &'a str)> {
        self.unread
            .extract_if(.., |key, _| names.contains(&name(key)))
            .collect()
    }

    /// An invalid value gets a warning.
    pub(super) fn option<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Parsed<T>,
    ) -> Option<T> {
        parse(self.take(name)?)
            .map_err(|why| self.warn(name, &format!("has no effect: it {why}")))
            .ok()
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.option(name, boolean).unwrap_or(false)
    }

    /// An invalid value closes the Ingress.
    pub(super) fn guard<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Parsed<T>,
    ) -> Option<T> {
        parse(self.take(name)?)
            .map_err(|why| self.close(name, &why))
            .ok()
    }

    pub(super) fn warn(&mut self, name: &str, what: &str) {
        self.warnings
            .push(format!("the annotation {} {what}", key(name)));
    }

    pub(super) fn close(&mut self, name: &str, why: &str) {
        let key = key(name);
        self.closed.get_or_insert_with(|| {
            format!("the Ingress is not served: {key} {why}; to serve it without, list that in {IGNORED_ANNOTATION}")
        });
    }

    /// Why the Ingress is closed, and the other warnings.
    pub(super) fn finish(mut self) -> (Option<String>, Vec<String>) {
        for (key, value) in std::mem::take(&mut self.unread) {
            let is_snippet = name(key).contains("snippet") || name(key) == "config-backend";
            if (GUARDS.contains(&name(key)) && value != "none")
                || (is_snippet && !is_harmless(value))
            {
                self.close(key, "may restrict access, and is not supported");
            } else {
                self.warn(key, "has no effect");
            }
        }
        (self.closed, self.warnings)
    }
}

fn key(name: &str) -> String {
    if name.contains('/') {
        name.to_owned()
    } else {
        format!("{NGINX}/{name}")
    }
}

fn name(key: &str) -> &str {
    key.split_once('/').map_or(key, |(_, name)| name)
}

/// The items between commas.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

pub(super) fn boolean(text: &str) -> Parsed<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err("is neither true nor false".to_owned()),
    }
}

/// Ignores case.
pub(super) fn one_of<T: Copy>(text: &str, choices: &[(&str, T)]) -> Parsed<T> {
    let found = choices
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(text));
    let names = || Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
    found
        .map(|(_, value)| *value)
        .ok_or_else(|| format!("is none of the supported values ({})", names()))
}

/// A snippet as one line, without its lines of comments.
pub(super) fn uncommented(snippet: &str) -> String {
    snippet
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| [line, " "])
        .collect()
}

fn is_harmless(snippet: &str) -> bool {
    let mut rest = snippet.trim_ascii_start();
    let mut is_directive = true;

    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' | '}' => {
                is_directive = true;
                1
            }
            _ => {
                let is_known = HARMLESS_DIRECTIVES
                    .iter()
                    .any(|start| rest.starts_with(start));
                if is_directive && !is_known {
                    return false;
                }
                is_directive = false;

                let Some(length) = word_length(rest) else {
                    return false;
                };
                length
            }
        };
        rest = rest[length..].trim_ascii_start();
    }
    true
}

/// Returns the length of the first word, as nginx reads it: only a quote at its start counts.
/// `None` if that one is never closed.
fn word_length(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().peekable();
    let quote = bytes.next_if(|(_, byte)| b"\"'".contains(byte));

    while let Some((at, byte)) = bytes.next() {
        match quote {
            _ if byte == b'\\' => _ = bytes.next(),
            Some((_, quote)) if byte == quote => return Some(at + 1),
            None if b" \t\r\n;{".contains(&byte) => return Some(at),
            _ => {}
        }
    }
    quote.is_none().then_some(text.len())
}

#[cfg(test)]
pub(super) mod tests;
