//! The protocol of the authentication webhook, which is asked about tokens that nothing else
//! accepts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_kinds::catalog::User;
use serde::Deserialize;
use serde_json::{Value, json};

use super::token::Issuer;
use super::user::{self, ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};

/// What kube-apiserver's `--authentication-token-webhook-*` flags set.
#[derive(Clone, Debug)]
pub struct TokenWebhook {
    pub kubeconfig: PathBuf,
    /// The version of `authentication.k8s.io`: `v1` or `v1beta1`. Their TokenReviews have the same
    /// fields.
    pub version: String,
    pub cache_ttl: Duration,
}

/// The user of a token, and those of the requested audiences for which it is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub user: User,
    pub audiences: Vec<String>,
}

/// Go writes `null` for empty lists and maps.
#[derive(Deserialize)]
struct Answer {
    status: Option<Status>,
}

#[derive(Default, Deserialize)]
struct Status {
    authenticated: Option<bool>,
    user: Option<UserInfo>,
    audiences: Option<Vec<String>>,
    error: Option<String>,
}

#[derive(Default, Deserialize)]
struct UserInfo {
    username: Option<String>,
    uid: Option<String>,
    groups: Option<Vec<String>>,
    extra: Option<BTreeMap<String, Option<Vec<String>>>>,
}

impl TokenWebhook {
    pub fn review(&self, token: &str, audiences: &[&str]) -> Value {
        json!({
            "kind": "TokenReview", "apiVersion": format!("authentication.k8s.io/{}", self.version), "metadata": {},
            "spec": {"token": token, "audiences": audiences}, "status": {"user": {}},
        })
    }
}

/// Reads the answer to a review. `None` if the token is not valid for any of the `requested`
/// audiences.
///
/// # Errors
/// If the answer is malformed, or says that the token could not be checked.
pub fn verdict_at(
    issuer: &Issuer,
    answer: Value,
    requested: &[&str],
) -> Result<Option<Accepted>, String> {
    let answer = Answer::deserialize(answer)
        .map_err(|error| format!("the answer is no TokenReview: {error}"))?;
    let Status {
        authenticated,
        user,
        audiences,
        error,
    } = answer.status.unwrap_or_default();
    if authenticated != Some(true) {
        return error
            .filter(|error| !error.is_empty())
            .map_or(Ok(None), Err);
    }

    // A webhook that knows nothing of audiences vouches for the API server's only.
    let valid = audiences
        .filter(|valid| !valid.is_empty())
        .unwrap_or_else(|| issuer.audiences().to_vec());
    let requested = requested.iter().map(|audience| (*audience).to_owned());
    let audiences: Vec<String> = requested
        .filter(|audience| valid.contains(audience))
        .collect();
    if audiences.is_empty() {
        return Ok(None);
    }

    let UserInfo {
        username,
        uid,
        groups,
        extra,
    } = user.unwrap_or_default();
    let mut user = User {
        name: username
            .filter(|name| !name.is_empty())
            .ok_or("the answer has no status.user.username")?,
        uid: uid.unwrap_or_default(),
        groups: groups.unwrap_or_default(),
        extra: extra
            .into_iter()
            .flatten()
            .map(|(key, values)| (key, values.unwrap_or_default()))
            .collect(),
    };

    if user.name != ANONYMOUS
        && !user::is_in(&user, AUTHENTICATED)
        && !user::is_in(&user, UNAUTHENTICATED)
    {
        user.groups.push(AUTHENTICATED.to_owned());
    }
    Ok(Some(Accepted { user, audiences }))
}

/// [`verdict_at`] the default issuer.
///
/// # Errors
/// Likewise.
pub fn verdict(answer: Value, requested: &[&str]) -> Result<Option<Accepted>, String> {
    verdict_at(&Issuer::default(), answer, requested)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::token::ISSUER;

    #[test]
    fn a_token_is_valid_only_for_the_audiences_that_the_webhook_confirms() {
        for (confirmed, requested, expected) in [
            (json!(null), vec![ISSUER], Some(vec![ISSUER])),
            (json!([]), vec!["vault"], None),
            (json!(["vault"]), vec![ISSUER], None),
            (
                json!(["vault", "bank"]),
                vec![ISSUER, "vault"],
                Some(vec!["vault"]),
            ),
        ] {
            let status =
                json!({"authenticated": true, "user": {"username": "ann"}, "audiences": confirmed});
            let accepted = verdict(json!({"status": status}), &requested).unwrap();
            assert_eq!(
                json!(accepted.map(|accepted| accepted.audiences)),
                json!(expected),
                "{status}"
            );
        }
    }

    #[test]
    fn only_a_well_formed_yes_names_a_user() {
        let user = |status: Value| {
            verdict(json!({"status": status}), &[ISSUER])
                .map(|verdict| json!(verdict.map(|it| it.user.info())))
        };
        let mut ann =
            json!({"username": "ann", "uid": "7", "groups": ["dev"], "extra": {"team": ["a"]}});
        let accepted = user(json!({"authenticated": true, "user": ann}));
        assert_eq!(user(json!({"user": ann})), Ok(Value::Null));
        assert_eq!(
            user(json!({"authenticated": false, "error": "down"})),
            Err("down".to_owned())
        );

        let error = user(json!({"authenticated": "true", "user": ann})).unwrap_err();
        assert!(error.contains("is no TokenReview"), "{error}");
        let error = user(json!({"authenticated": true, "user": {}})).unwrap_err();
        assert!(error.contains("no status.user.username"), "{error}");

        ann["groups"] = json!(["dev", AUTHENTICATED]);
        assert_eq!(accepted, Ok(ann));
    }
}
