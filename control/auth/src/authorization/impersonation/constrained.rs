//! Constrained impersonation: the right to act as somebody for certain requests only.
//!
//! The caller needs two rights of the same mode: `impersonate:MODE` on the identity, and
//! `impersonate-on:MODE:VERB` on what it requests. The identity decides which modes apply.

use kontiki_kinds::catalog::User;
use kontiki_rules::names::dns1123_subdomain;

use super::{Impersonation, account_of};
use crate::authentication::user::{MASTERS, NODE_PREFIX, NODES};
use crate::authorization::{Attributes, ResourceRequest};

const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";

/// The kinds of constraint.
#[derive(Clone, Copy, Debug)]
enum Mode<'a> {
    UserInfo,
    ServiceAccount,
    /// The identity is the node on which the caller's pod runs.
    AssociatedNode,
    /// The identity is the node of this name.
    ArbitraryNode(&'a str),
}

impl<'a> Mode<'a> {
    /// The part of the verbs that names the mode.
    fn name(self) -> &'static str {
        match self {
            Self::UserInfo => "user-info",
            Self::ServiceAccount => "serviceaccount",
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode(_) => "arbitrary-node",
        }
    }

    /// The name of the Node on which the caller needs the right, if the identity is a node.
    fn node(self) -> Option<&'a str> {
        match self {
            Self::UserInfo | Self::ServiceAccount => None,
            Self::AssociatedNode => Some("*"),
            Self::ArbitraryNode(name) => Some(name),
        }
    }
}

/// One mode in which an impersonation may be allowed.
#[derive(Debug)]
pub struct Constrained<'a> {
    impersonation: &'a Impersonation,
    request: &'a Attributes<'a>,
    mode: Mode<'a>,
    identity_verb: String,
    action_verb: String,
}

impl Impersonation {
    /// Returns the modes that apply, in the order in which they are tried.
    pub fn constrained<'a>(
        &'a self,
        caller: &User,
        request: &'a Attributes<'a>,
    ) -> Vec<Constrained<'a>> {
        let constrained = |mode: Mode<'a>| Constrained {
            impersonation: self,
            request,
            mode,
            identity_verb: format!("impersonate:{}", mode.name()),
            action_verb: format!("impersonate-on:{}:{}", mode.name(), request.verb()),
        };
        self.modes(caller).into_iter().map(constrained).collect()
    }

    fn modes(&self, caller: &User) -> Vec<Mode<'_>> {
        let node = self.user.name.strip_prefix(NODE_PREFIX);
        let node = node.filter(|name| dns1123_subdomain(name).is_none());
        let is_account = account_of(&self.user.name).is_some();
        let has_only_name = self.parts.len() == 1 && self.user.extra.is_empty();

        match node {
            None if !is_account && is_ordinary(&self.user) => vec![Mode::UserInfo],
            _ if !has_only_name => Vec::new(),
            Some(name) if runs_on(caller, name) => {
                vec![Mode::AssociatedNode, Mode::ArbitraryNode(name)]
            }
            Some(name) => vec![Mode::ArbitraryNode(name)],
            None => vec![Mode::ServiceAccount],
        }
    }
}

impl Constrained<'_> {
    /// Returns the requests for which the caller must be authorized: the action, and then each part
    /// of the identity.
    pub fn requests(&self) -> Vec<Attributes<'_>> {
        let verb = self.action_verb.as_str();
        let mut requests = vec![match *self.request {
            Attributes::Resource(request) => {
                Attributes::Resource(ResourceRequest { verb, ..request })
            }
            Attributes::Path { path, .. } => Attributes::Path { verb, path },
        }];

        for mut request in self.impersonation.requests() {
            if let Attributes::Resource(part) = &mut request {
                part.verb = &self.identity_verb;
                part.group = "authentication.k8s.io";
                part.version = "v1";
                if let Some(name) = self.mode.node() {
                    part.resource = "nodes";
                    part.name = name;
                }
            }
            requests.push(request);
        }
        requests
    }

    /// Returns the user as whom the request then runs. A node has its group without asking for it.
    pub fn user(&self) -> User {
        let mut user = self.impersonation.user.clone();
        if self.mode.node().is_some() {
            user.groups.insert(0, NODES.to_owned());
        }
        user
    }

    /// The name of the constraint in audit events.
    pub fn name(&self) -> &str {
        &self.identity_verb
    }
}

/// Whether the caller has the token of a pod on `node`.
fn runs_on(caller: &User, node: &str) -> bool {
    account_of(&caller.name).is_some()
        && caller
            .extra
            .get(NODE_OF_TOKEN)
            .is_some_and(|names| names == &[node])
}

/// Whether a constrained right can cover the user. None makes an administrator, or covers groups and
/// extra values that no authenticator would give.
fn is_ordinary(user: &User) -> bool {
    let is_group = |group: &String| !group.is_empty() && group != MASTERS;
    let is_extra = |(key, values): (&String, &Vec<String>)| {
        is_extra_key(key) && !values.iter().any(String::is_empty)
    };
    user.groups.iter().all(is_group) && user.extra.iter().all(is_extra)
}

/// Whether `key` is a domain and a path, in lower case.
fn is_extra_key(key: &str) -> bool {
    let is_allowed =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "/-._~%!$&'()*+,;=:".contains(c);
    key.split_once('/').is_some_and(|(domain, path)| {
        dns1123_subdomain(domain).is_none() && !path.is_empty() && path.chars().all(is_allowed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::user::service_account;
    use crate::authorization::impersonation;
    use crate::authorization::testing::on;

    /// For each mode, what a pod on the node `a` needs in order to list pods with these headers.
    fn needs(headers: &[(&str, &str)]) -> Vec<String> {
        let mut caller = service_account("team", "robot");
        caller
            .extra
            .insert(NODE_OF_TOKEN.to_owned(), vec!["a".to_owned()]);
        let headers = headers.iter().map(|(name, value)| {
            (
                format!("impersonate-{name}").parse().unwrap(),
                value.parse().unwrap(),
            )
        });
        let wish = impersonation(&headers.collect()).unwrap().unwrap();

        let shown = |request: &Attributes<'_>| match request {
            Attributes::Resource(it) => format!("{} {}/{}", it.verb, it.resource, it.name),
            Attributes::Path { .. } => unreachable!(),
        };
        let request = on("list", "::pods:");
        let modes = wish.constrained(&caller, &request);
        modes
            .iter()
            .map(|mode| {
                mode.requests()
                    .iter()
                    .map(shown)
                    .collect::<Vec<_>>()
                    .join(", ")
            })
            .collect()
    }

    #[test]
    fn the_action_and_each_part_of_the_identity_need_a_right() {
        assert_eq!(
            needs(&[("user", "bob"), ("group", "dev")]),
            [
                "impersonate-on:user-info:list pods/, impersonate:user-info users/bob, impersonate:user-info groups/dev"
            ]
        );
        assert_eq!(
            needs(&[("user", "system:serviceaccount:a:b")]),
            [
                "impersonate-on:serviceaccount:list pods/, impersonate:serviceaccount serviceaccounts/b"
            ]
        );
    }

    #[test]
    fn only_the_callers_own_node_is_associated() {
        assert!(
            needs(&[("user", "system:node:a")])[0].ends_with("impersonate:associated-node nodes/*")
        );
        assert_eq!(
            needs(&[("user", "system:node:b")]),
            ["impersonate-on:arbitrary-node:list pods/, impersonate:arbitrary-node nodes/b"]
        );
    }

    #[test]
    fn no_mode_covers_administrators_or_additions_to_nodes_and_accounts() {
        for headers in [
            [("user", "bob"), ("group", MASTERS)],
            [("user", "bob"), ("extra-scope", "all")],
            [("user", "system:node:a"), ("group", "dev")],
            [("user", "system:serviceaccount:a:b"), ("uid", "1")],
        ] {
            assert!(needs(&headers).is_empty(), "{headers:?}");
        }
    }
}
