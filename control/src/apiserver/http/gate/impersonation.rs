//! Decides whether a caller may act as another user: by a constrained right, or else by the verb
//! `impersonate`.

use http::HeaderMap;
use kontiki_auth::authorization::node::NoPods;
use kontiki_auth::authorization::{Attributes, Decision, authorize, impersonation};
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;

use super::Gate;
use crate::join::client::messages::PATH_PREFIX;

/// A granted impersonation.
pub(crate) struct Impersonated {
    pub user: User,
    /// The constrained right that allows it; `None` for the verb `impersonate`.
    pub constraint: Option<String>,
}

impl Gate {
    /// The user that the caller asks to act as, if any.
    ///
    /// # Errors
    /// 403 if the caller may not.
    pub(crate) async fn impersonate(
        &self,
        caller: &User,
        headers: &HeaderMap,
        request: &Attributes<'_>,
    ) -> Result<Option<Impersonated>, ApiError> {
        let Some(wish) = impersonation(headers)? else {
            return Ok(None);
        };
        let modes = match request {
            // History and undo reach any object of the user, so a right to their path limits nothing.
            Attributes::Path { path, .. } if path.starts_with(PATH_PREFIX) => Vec::new(),
            _ => wish.constrained(caller, request),
        };

        let mut attempts: Vec<_> = modes
            .iter()
            .map(|mode| (Some(mode), mode.requests()))
            .collect();
        attempts.push((None, wish.requests().collect()));
        // Each denial reads the store, so what the cached roles allow is tried first.
        attempts.sort_by_cached_key(|(_, requests)| !self.roles_allow(caller, requests));

        let mut refusal = None;
        for (mode, requests) in attempts {
            if let Err(error) = self.authorize_all(caller, &requests).await {
                refusal.get_or_insert(error);
                continue;
            }

            return Ok(Some(Impersonated {
                user: mode.map_or_else(|| wish.user.clone(), |mode| mode.user()),
                constraint: mode.map(|mode| mode.name().to_owned()),
            }));
        }
        Err(refusal.expect("the unconstrained right is always tried"))
    }

    fn roles_allow(&self, user: &User, requests: &[Attributes<'_>]) -> bool {
        let roles = self.api.admission().policy();
        requests
            .iter()
            .all(|request| authorize(user, request, roles, &NoPods) == Decision::Allowed)
    }

    async fn authorize_all(
        &self,
        user: &User,
        requests: &[Attributes<'_>],
    ) -> Result<(), ApiError> {
        for request in requests {
            self.authorize(user, request).await?;
        }
        Ok(())
    }
}
