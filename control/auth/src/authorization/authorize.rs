//! The authorizer: decides whether a user may make a request.

use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::selector::FieldSelector;
use kontiki_schema::status::{ApiError, truncated};

use super::node::{self, BoundPods};
use super::rbac::Roles;
use super::roles::BUILT_IN;
use crate::authentication::user;
use crate::authentication::user::{ANONYMOUS, MASTERS};
use crate::limits;

/// The attributes of a request that authorization depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attributes<'a> {
    Resource(ResourceRequest<'a>),
    Path {
        /// Lower-case HTTP method.
        verb: &'a str,
        path: &'a str,
    },
}

/// A request for objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceRequest<'a> {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`,
    /// `impersonate`.
    pub verb: &'a str,
    pub group: &'a str,
    /// The version is for audit events and webhooks. Roles apply to all versions.
    pub version: &'a str,
    pub resource: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for cluster scope or all namespaces.
    pub namespace: &'a str,
    /// Empty for a collection, unless its field selector names a single object.
    pub name: &'a str,
    /// The field selector of a collection request.
    pub fields: Option<&'a FieldSelector>,
}

impl Attributes<'_> {
    pub fn verb(&self) -> &str {
        match self {
            Self::Resource(ResourceRequest { verb, .. }) | Self::Path { verb, .. } => verb,
        }
    }
}

impl ResourceRequest<'_> {
    /// `pods` or `pods/log`.
    pub fn full_resource(&self) -> String {
        match self.subresource {
            "" => self.resource.to_owned(),
            subresource => format!("{}/{subresource}", self.resource),
        }
    }
}

/// An authorizer's decision. The reason is empty if no rule allows the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Allowed,
    Denied(String),
    /// Denied, because no known pod on the node refers to the object. A pod bound a moment ago may
    /// be missing from the view: the caller lets it catch up and retries.
    Unrelated(String),
}

/// Paths that everyone may read, even before the store has a leader.
const HEALTH: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// `policy` has the stored roles. `pods` may lag behind the store: see [`Decision::Unrelated`].
#[must_use]
pub fn authorize(
    user: &User,
    request: &Attributes<'_>,
    policy: &dyn Roles,
    pods: &dyn BoundPods,
) -> Decision {
    // Hard-coded, so that no change to the rules can lock administrators out.
    if user::is_in(user, MASTERS) {
        return Decision::Allowed;
    }

    if let Attributes::Path {
        verb: "get" | "head",
        path,
    } = request
        && HEALTH.iter().any(|health| {
            path.strip_prefix(health)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    {
        return Decision::Allowed;
    }

    if BUILT_IN.allows(user, request) || policy.allows(user, request) {
        return Decision::Allowed;
    }
    match user::node_name(user) {
        Some(name) => node::authorize(name, request, pods),
        None => Decision::Denied(String::new()),
    }
}

/// The error for a denied request: 403 with Kubernetes' message.
pub fn denial(user: &User, request: &Attributes<'_>, why: &str) -> ApiError {
    let mut error = forbidden(user, request, why);
    // A stranger must not make the server hold large answers.
    if user.name == ANONYMOUS && error.message.len() > limits::STRANGER_MESSAGE_SIZE_MAX {
        error.message = truncated(&error.message, limits::STRANGER_MESSAGE_SIZE_MAX).into_owned();
        error.details = None;
    }
    error
}

fn forbidden(user: &User, request: &Attributes<'_>, why: &str) -> ApiError {
    let who = &user.name;
    let colon = if why.is_empty() { "" } else { ": " };
    match request {
        Attributes::Path { verb, path } => {
            let message =
                format!("forbidden: User \"{who}\" cannot {verb} path \"{path}\"{colon}{why}");
            ApiError::new(403, "Forbidden", message)
        }
        Attributes::Resource(resource) => {
            let ResourceRequest {
                verb,
                group,
                namespace,
                name,
                ..
            } = resource;
            let what = resource.full_resource();
            let scope = match *namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace \"{namespace}\""),
            };
            let message = format!(
                "User \"{who}\" cannot {verb} resource \"{what}\" in API group \"{group}\" {scope}{colon}{why}"
            );
            ApiError::forbidden(group, resource.resource, name, &message)
        }
    }
}

pub mod testing {
    //! Short notation for requests and users.

    use kontiki_kinds::catalog::User;

    use super::{Attributes, ResourceRequest};

    /// `place` is `group:namespace:resource/subresource:name`.
    pub fn on<'a>(verb: &'a str, place: &'a str) -> Attributes<'a> {
        let parts: Vec<&str> = place.split(':').collect();
        let (resource, subresource) = parts[2].split_once('/').unwrap_or((parts[2], ""));
        Attributes::Resource(ResourceRequest {
            verb,
            group: parts[0],
            resource,
            subresource,
            namespace: parts[1],
            name: parts[3],
            version: "v1",
            fields: None,
        })
    }

    pub fn path<'a>(verb: &'a str, path: &'a str) -> Attributes<'a> {
        Attributes::Path { verb, path }
    }

    pub fn user(name: &str, groups: &[&str]) -> User {
        User::new(name, groups.iter().map(|g| (*g).to_owned()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{on, path, user};
    use super::*;
    use crate::authentication::user::{AUTHENTICATED, UNAUTHENTICATED};

    fn refused(user: &User, request: &Attributes<'_>) -> Option<ApiError> {
        match authorize(
            user,
            request,
            &super::super::rbac::Policy::defaults(),
            &node::NoPods,
        ) {
            Decision::Allowed => None,
            Decision::Denied(why) | Decision::Unrelated(why) => Some(denial(user, request, &why)),
        }
    }

    #[test]
    fn masters_are_always_allowed() {
        let admin = user("kubernetes-admin", &[MASTERS, AUTHENTICATED]);
        assert_eq!(refused(&admin, &on("delete", "::nodes:a")), None);
        assert_eq!(refused(&admin, &path("post", "/anything")), None);
    }

    #[test]
    fn anonymous_users_read_only_health_and_version() {
        let anonymous = user(ANONYMOUS, &[UNAUTHENTICATED]);
        for (verb, url, expected) in [
            ("get", "/healthz", 200),
            ("head", "/readyz", 200),
            ("get", "/readyz/ping", 200),
            ("get", "/version", 200),
            ("post", "/version", 403),
            ("get", "/healthzz", 403),
            ("get", "/api", 403),
            ("get", "/metrics", 403),
        ] {
            let code = refused(&anonymous, &path(verb, url)).map_or(200, |error| error.code);
            assert_eq!(code, expected, "{verb} {url}");
        }
        assert_eq!(
            refused(&anonymous, &on("get", ":default:pods:p"))
                .unwrap()
                .code,
            403
        );
    }

    #[test]
    fn authenticated_users_may_only_use_discovery_and_self_reviews() {
        let bob = user("bob", &[AUTHENTICATED]);
        assert_eq!(refused(&bob, &path("get", "/apis/batch/v1")), None);
        assert_eq!(
            refused(
                &bob,
                &on("create", "authorization.k8s.io::selfsubjectaccessreviews:")
            ),
            None
        );

        let table = [
            (
                on("create", ":default:pods:"),
                "pods is forbidden: User \"bob\" cannot create resource \"pods\" in API group \"\" in the namespace \"default\"",
            ),
            (
                on("get", ":default:pods/log:p"),
                "pods \"p\" is forbidden: User \"bob\" cannot get resource \"pods/log\" in API group \"\" in the namespace \"default\"",
            ),
            (
                on("list", "apps::deployments:"),
                "deployments.apps is forbidden: User \"bob\" cannot list resource \"deployments\" in API group \"apps\" at the cluster scope",
            ),
            (
                on("create", "authorization.k8s.io::subjectaccessreviews:"),
                "subjectaccessreviews.authorization.k8s.io is forbidden: User \"bob\" cannot create resource \"subjectaccessreviews\" in API group \"authorization.k8s.io\" at the cluster scope",
            ),
            (
                path("get", "/metrics"),
                "forbidden: User \"bob\" cannot get path \"/metrics\"",
            ),
        ];
        for (request, why) in table {
            let error = refused(&bob, &request).unwrap();
            assert_eq!((error.code, error.message.as_str()), (403, why));
        }
    }
}
