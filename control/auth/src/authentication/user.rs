//! Well-known users and groups, and the user names of service accounts, nodes and control-plane
//! components.

use kontiki_kinds::catalog::User;

/// User of requests without credentials.
pub const ANONYMOUS: &str = "system:anonymous";
/// The API server itself.
pub const APISERVER: &str = "system:apiserver";
/// The user of `admin.kubeconfig`.
pub const ADMINISTRATOR: &str = "kubernetes-admin";
/// Group of requests without credentials.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// Group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The administrators' group; always authorized.
pub const MASTERS: &str = "system:masters";
/// Group of node agents.
pub const NODES: &str = "system:nodes";
/// Group of all service accounts.
pub const SERVICE_ACCOUNTS: &str = "system:serviceaccounts";
/// Owns the watches that all controllers share.
pub const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
pub const SCHEDULER: &str = "system:kube-scheduler";

pub const NODE_PREFIX: &str = "system:node:";
/// The group and the names of those who present a join token.
pub(crate) const BOOTSTRAPPERS: &str = "system:bootstrappers";
pub const BOOTSTRAP_PREFIX: &str = "system:bootstrap:";

pub fn is_in(user: &User, group: &str) -> bool {
    user.groups.iter().any(|own| own == group)
}

/// Whether the name of a user or group reads the same everywhere: in a terminal, where an approver
/// sees it, and in a header, whose reader trims it.
pub fn is_unambiguous(name: &str) -> bool {
    kontiki_rules::text::is_plain(name) && name.trim() == name
}

/// The node whose agent this user is: `system:node:NAME` in group `system:nodes`.
pub fn node_name(user: &User) -> Option<&str> {
    let name = user
        .name
        .strip_prefix(NODE_PREFIX)
        .filter(|name| !name.is_empty())?;
    is_in(user, NODES).then_some(name)
}

/// The user name of a node agent.
pub fn of_node(node_name: &str) -> String {
    format!("{NODE_PREFIX}{node_name}")
}

pub fn service_account(namespace: &str, name: &str) -> User {
    let groups = vec![
        SERVICE_ACCOUNTS.to_owned(),
        format!("{SERVICE_ACCOUNTS}:{namespace}"),
        AUTHENTICATED.to_owned(),
    ];
    User::new(format!("system:serviceaccount:{namespace}:{name}"), groups)
}

/// The user of a control-plane component: `system:kube-…`, or the service account of a controller.
pub fn component(name: &str) -> User {
    if name.starts_with("system:") {
        return User::new(name, vec![AUTHENTICATED.to_owned()]);
    }
    service_account("kube-system", name)
}
