//! TokenReviews: the user and audiences of a token.

use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::json_fields::items;
use serde_json::{Value, json};

use super::Credentials;
use super::token::{ISSUER, Issuer};

/// [`status_at`] the default issuer.
pub fn status(spec: &Value, credentials: &Credentials, user: Option<User>) -> Value {
    status_at(&Issuer::default(), spec, credentials, user)
}

/// The status of a TokenReview. `user` is `None` if the token is no longer valid.
pub fn status_at(
    issuer: &Issuer,
    spec: &Value,
    credentials: &Credentials,
    user: Option<User>,
) -> Value {
    let error = |why: &str| json!({"user": {}, "error": why});
    let Some(user) = user else {
        return error("the token's service account or bound object has been deleted");
    };

    // Tokens of other providers are for the API server.
    let claims = credentials.token.as_ref();
    let own = claims.map_or(issuer.audiences(), |claims| &claims.audiences);
    let audiences: Vec<&str> = audiences_at(issuer, spec)
        .into_iter()
        .filter(|a| own.iter().any(|own| own == a))
        .collect();
    if audiences.is_empty() {
        return error("the token is not valid for the requested audiences");
    }

    json!({"authenticated": true, "user": user.info(), "audiences": audiences})
}

/// [`audiences_at`] the default issuer.
pub fn audiences(spec: &Value) -> Vec<&str> {
    requested(spec).unwrap_or_else(|| vec![ISSUER])
}

/// The audiences that a TokenReview asks about; by default the API server's.
pub fn audiences_at<'a>(issuer: &'a Issuer, spec: &'a Value) -> Vec<&'a str> {
    requested(spec).unwrap_or_else(|| issuer.audiences().iter().map(String::as_str).collect())
}

fn requested(spec: &Value) -> Option<Vec<&str>> {
    let audiences = items(spec, "/audiences").iter().filter_map(Value::as_str);
    Some(audiences.collect::<Vec<_>>()).filter(|audiences| !audiences.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::lineage::Lineage;
    use crate::authentication::token::Claims;
    use crate::authorization::testing::user;

    #[test]
    fn reviews_report_the_user_and_the_matching_audiences() {
        let claims = Claims {
            namespace: "team".to_owned(),
            service_account: "robot".to_owned(),
            service_account_uid: "sa-1".to_owned(),
            audiences: vec![ISSUER.to_owned(), "vault".to_owned()],
            expires_s: 0,
            bound: None,
            id: String::new(),
            node_uid: String::new(),
            lineage: Lineage::NONE,
        };
        let credentials = Credentials {
            name: "robot".to_owned(),
            groups: Vec::new(),
            token: Some(claims),
            lineage: Lineage::NONE,
        };
        let status = |spec: Value, objects_exist: bool| {
            super::status(
                &spec,
                &credentials,
                objects_exist.then(|| User {
                    uid: "sa-1".to_owned(),
                    ..user("robot", &[])
                }),
            )
        };
        let good = status(json!({}), true);
        assert_eq!(
            (&good["authenticated"], &good["audiences"]),
            (&json!(true), &json!([ISSUER]))
        );
        assert_eq!(good["user"], json!({"username": "robot", "uid": "sa-1"}));
        assert_eq!(
            status(json!({"audiences": ["vault", "bank"]}), true)["audiences"],
            json!(["vault"])
        );

        for refused in [
            status(json!({"audiences": ["bank"]}), true),
            status(json!({}), false),
        ] {
            assert!(
                refused["error"].is_string() && refused["authenticated"].is_null(),
                "{refused}"
            );
        }
    }
}
