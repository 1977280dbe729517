//! Impersonation (`kubectl --as`), for users with the `impersonate` verb on the requested identity.
//! [`Constrained`] impersonation has narrower rights.

mod constrained;

use http::HeaderMap;
use kontiki_kinds::catalog::User;
use kontiki_rules::names::{dns1123_label, dns1123_subdomain};
use kontiki_schema::status::{ApiError, truncated};
use percent_encoding::percent_decode_str;

pub use self::constrained::Constrained;
use super::{Attributes, ResourceRequest};
use crate::authentication::user::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, service_account};
use crate::limits;

/// The identity that a request acts as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Impersonation {
    pub user: User,
    parts: Vec<Part>,
}

/// An attribute of the identity that needs a right of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    User(String),
    ServiceAccount { namespace: String, name: String },
    Group(String),
    Uid(String),
}

impl Part {
    fn request(&self) -> ResourceRequest<'_> {
        let on = |resource, name| ResourceRequest {
            verb: "impersonate",
            resource,
            name,
            ..ResourceRequest::default()
        };

        match self {
            Self::User(name) => on("users", name),
            Self::ServiceAccount { namespace, name } => ResourceRequest {
                namespace,
                ..on("serviceaccounts", name)
            },
            Self::Group(name) => on("groups", name),
            Self::Uid(uid) => ResourceRequest {
                group: "authentication.k8s.io",
                ..on("uids", uid)
            },
        }
    }
}

impl Impersonation {
    /// The requests for which the caller must be authorized.
    pub fn requests(&self) -> impl Iterator<Item = Attributes<'_>> {
        let parts = self
            .parts
            .iter()
            .map(Part::request)
            .map(Attributes::Resource);

        let extra = self
            .user
            .extra
            .iter()
            .flat_map(|(key, values)| values.iter().map(move |value| (key, value)));
        parts.chain(extra.map(|(subresource, name)| {
            Attributes::Resource(ResourceRequest {
                verb: "impersonate",
                group: "authentication.k8s.io",
                resource: "userextras",
                subresource,
                name,
                ..ResourceRequest::default()
            })
        }))
    }
}

/// Parses the `Impersonate-…` headers.
///
/// # Errors
/// 400 for groups or a uid without a user. Ignoring them would grant more than the client asked
/// for.
pub fn impersonation(headers: &HeaderMap) -> Result<Option<Impersonation>, ApiError> {
    let values = |name: &str| {
        headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .collect::<Vec<_>>()
    };
    let requested_groups = values("impersonate-group");
    let uid = values("impersonate-uid");

    // client-go sends an empty name with the other headers.
    let name = values("impersonate-user").into_iter().next();
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        let is_partial = headers.keys().any(|header| {
            header != "impersonate-user" && header.as_str().starts_with("impersonate-")
        });
        let error = || without_user(uid.first().map_or("", String::as_str), &requested_groups);
        return if is_partial { Err(error()) } else { Ok(None) };
    };

    let account = account_of(&name);
    let mut parts = vec![match account {
        Some((namespace, account)) => Part::ServiceAccount {
            namespace: namespace.to_owned(),
            name: account.to_owned(),
        },
        None => Part::User(name.clone()),
    }];
    parts.extend(requested_groups.iter().cloned().map(Part::Group));
    parts.extend(uid.iter().cloned().map(Part::Uid));

    // A service account has its usual groups, unless the request names others.
    let mut groups = match account {
        Some((namespace, account)) if requested_groups.is_empty() => {
            service_account(namespace, account).groups
        }
        _ => requested_groups,
    };
    let everyone = if name == ANONYMOUS {
        UNAUTHENTICATED
    } else {
        AUTHENTICATED
    };
    if !groups
        .iter()
        .any(|group| group == everyone || group == UNAUTHENTICATED)
    {
        groups.push(everyone.to_owned());
    }

    let extra = headers.keys().filter_map(|header| {
        let key = header.as_str().strip_prefix("impersonate-extra-")?;
        Some((
            percent_decode_str(key).decode_utf8_lossy().into_owned(),
            values(header.as_str()),
        ))
    });
    let user = User {
        name,
        groups,
        uid: uid.into_iter().next().unwrap_or_default(),
        extra: extra.collect(),
    };
    Ok(Some(Impersonation { user, parts }))
}

/// Namespace and name, if a ServiceAccount can have this user name.
fn account_of(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user
        .strip_prefix("system:serviceaccount:")?
        .split_once(':')?;
    let is_valid = dns1123_label(namespace).is_none() && dns1123_subdomain(name).is_none();
    is_valid.then_some((namespace, name))
}

/// Upstream prints its struct. Extra values are not repeated here.
fn without_user(uid: &str, groups: &[String]) -> ApiError {
    let quoted: Vec<String> = groups.iter().map(|group| format!("{group:?}")).collect();
    let groups = if quoted.is_empty() {
        "(nil)".to_owned()
    } else {
        format!("{{{}}}", quoted.join(", "))
    };

    let message = format!(
        "requested &user.DefaultInfo{{Name:\"\", UID:{uid:?}, Groups:[]string{groups}, \
         Extra:map[string][]string(nil)}} without impersonating a user name"
    );
    ApiError::bad_request(truncated(&message, limits::STRANGER_MESSAGE_SIZE_MAX))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(pairs: &[(&'static str, &str)]) -> Result<Option<Impersonation>, ApiError> {
        let headers = pairs.iter().map(|(name, value)| {
            (
                name.parse().unwrap(),
                HeaderValue::from_bytes(value.as_bytes()).unwrap(),
            )
        });
        impersonation(&headers.collect())
    }

    #[test]
    fn user_and_groups_are_authorized_separately() {
        let wish = read(&[("impersonate-user", "bob"), ("impersonate-group", "dev")])
            .unwrap()
            .unwrap();
        assert_eq!(
            wish.user,
            User::new("bob", vec!["dev".to_owned(), AUTHENTICATED.to_owned()])
        );

        let asked = wish.requests().map(|request| match request {
            Attributes::Resource(r) => format!("{} {} {}", r.verb, r.resource, r.name),
            Attributes::Path { .. } => unreachable!(),
        });
        assert_eq!(
            asked.collect::<Vec<_>>(),
            ["impersonate users bob", "impersonate groups dev"]
        );
    }

    #[test]
    fn service_accounts_keep_their_groups() {
        let wish = read(&[("impersonate-user", "system:serviceaccount:team:robot")])
            .unwrap()
            .unwrap();
        assert_eq!(wish.user, service_account("team", "robot"));
    }

    #[test]
    fn groups_require_a_user() {
        assert_eq!(
            read(&[("impersonate-group", "system:masters")])
                .unwrap_err()
                .code,
            400
        );
        assert_eq!(read(&[]).unwrap(), None);
    }

    #[test]
    fn extra_values_need_their_own_permission() {
        let headers = [
            ("impersonate-user", "bob"),
            ("impersonate-extra-example.com%2fscope", "view"),
        ];
        let impersonation = read(&headers).unwrap().unwrap();
        assert_eq!(impersonation.user.extra["example.com/scope"], ["view"]);

        let Some(Attributes::Resource(last)) = impersonation.requests().last() else {
            panic!("no request")
        };
        assert_eq!(
            (last.full_resource().as_str(), last.name),
            ("userextras/example.com/scope", "view")
        );
    }

    #[test]
    fn names_may_be_any_utf8() {
        let headers = [("impersonate-user", "zoë"), ("impersonate-group", "büro")];
        let user = read(&headers).unwrap().unwrap().user;
        assert_eq!(user.name, "zoë");
        assert_eq!(user.groups, ["büro", AUTHENTICATED]);
    }

    #[test]
    fn an_unauthenticated_user_is_not_also_authenticated() {
        let headers = [
            ("impersonate-user", "bob"),
            ("impersonate-group", UNAUTHENTICATED),
        ];
        let user = read(&headers).unwrap().unwrap().user;
        assert_eq!(user.groups, [UNAUTHENTICATED]);
    }

    #[test]
    fn a_name_that_no_service_account_can_have_is_a_users() {
        for name in ["system:serviceaccount:a:b:c", "system:serviceaccount::b"] {
            let parts = read(&[("impersonate-user", name)]).unwrap().unwrap().parts;
            assert_eq!(parts, [Part::User(name.to_owned())]);
        }
    }

    #[test]
    fn an_empty_name_is_no_user() {
        let mut headers = HeaderMap::new();
        headers.insert("impersonate-user", "".parse().unwrap());
        assert!(impersonation(&headers).unwrap().is_none());

        headers.insert("impersonate-uid", "1".parse().unwrap());
        assert_eq!(impersonation(&headers).unwrap_err().code, 400);
    }
}
