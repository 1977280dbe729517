//! Answers token and access reviews, with the same functions that authenticate and authorize
//! requests.

use axum::body::Body;
use http::StatusCode;
use kontiki_auth::authentication::token_review;
use kontiki_auth::authentication::webhook::Accepted;
use kontiki_auth::authorization::review::AccessReview;
use kontiki_auth::authorization::{Decision, review};
use kontiki_kinds::catalog::{Kind, User, group_version};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{authentication_v1, authorization_v1, meta_v1};
use serde::Serialize;
use serde_json::{Value, json};

use super::Gate;
use crate::apiserver::http::route::ResourcePath;
use crate::apiserver::http::{Call, HandlerResult, body, negotiate, respond};
use crate::clock;
use crate::object::AnyObject;

/// The resources that answer a question, and store nothing.
#[derive(Clone, Copy, Serialize)]
enum ReviewKind {
    #[serde(rename = "SelfSubjectReview")]
    SelfSubject,
    #[serde(rename = "TokenReview")]
    Token,
    #[serde(rename = "SelfSubjectAccessReview")]
    SelfSubjectAccess,
    #[serde(rename = "SelfSubjectRulesReview")]
    SelfSubjectRules,
    #[serde(rename = "SubjectAccessReview")]
    SubjectAccess,
    #[serde(rename = "LocalSubjectAccessReview")]
    LocalSubjectAccess,
}

impl ReviewKind {
    fn of(path: &ResourcePath) -> Option<Self> {
        Some(match (&*path.group, &*path.resource, &path.namespace) {
            ("authentication.k8s.io", "selfsubjectreviews", None) => Self::SelfSubject,
            ("authentication.k8s.io", "tokenreviews", None) => Self::Token,
            ("authorization.k8s.io", "selfsubjectaccessreviews", None) => Self::SelfSubjectAccess,
            ("authorization.k8s.io", "selfsubjectrulesreviews", None) => Self::SelfSubjectRules,
            ("authorization.k8s.io", "subjectaccessreviews", None) => Self::SubjectAccess,
            ("authorization.k8s.io", "localsubjectaccessreviews", Some(_)) => {
                Self::LocalSubjectAccess
            }
            _ => return None,
        })
    }
}

/// A review as it is answered.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Answer<'a> {
    kind: ReviewKind,
    api_version: String,
    metadata: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    spec: &'a Value,
    status: Value,
}

#[derive(Serialize)]
struct AccessStatus {
    allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl Gate {
    /// Handles a POST to a resource that is not stored: a review, otherwise 404.
    pub(crate) async fn review(
        &self,
        call: &Call,
        kind: &Kind,
        path: &ResourcePath,
        body: Body,
    ) -> HandlerResult {
        negotiate::refuse_table(&call.headers)?;
        let review = body::created(call, kind, body).await?;
        let spec = AnyObject(&review).spec();

        let kind = ReviewKind::of(path).ok_or_else(ApiError::unknown_resource)?;
        let namespace = path.namespace.as_deref();
        let status = self
            .review_status(kind, &call.user, namespace, spec)
            .await?;

        let (mut metadata, spec) = match kind {
            // Upstream answers with a new object.
            ReviewKind::SelfSubjectRules => (json!({}), &json!({})),
            _ => (json!({"creationTimestamp": null}), spec),
        };
        if let Some(namespace) = namespace {
            meta_v1::ObjectMeta::edit(&mut metadata)
                .namespace()
                .set(namespace);
        }

        let answer = Answer {
            kind,
            api_version: group_version(&path.group, &path.version),
            metadata,
            spec,
            status,
        };
        Ok(respond::json(StatusCode::CREATED, &json!(answer)))
    }

    /// `namespace` is that of the request's path.
    async fn review_status(
        &self,
        kind: ReviewKind,
        caller: &User,
        namespace: Option<&str>,
        spec: &Value,
    ) -> Result<Value, ApiError> {
        match kind {
            ReviewKind::SelfSubject => Ok(json!({"userInfo": caller.info()})),
            ReviewKind::Token => self.review_token(spec).await,
            ReviewKind::SelfSubjectAccess => self.review_access(caller, spec).await,
            ReviewKind::SelfSubjectRules => {
                let namespace = authorization_v1::SelfSubjectRulesReviewSpec::of(spec).namespace();
                if namespace.is_empty() {
                    return Err(ApiError::bad_request("no namespace on request"));
                }
                Ok(review::rules(
                    caller,
                    namespace,
                    self.api.admission().policy(),
                ))
            }
            ReviewKind::SubjectAccess => self.review_access(&review::subject(spec)?, spec).await,
            ReviewKind::LocalSubjectAccess => {
                review::check(spec, namespace)?;
                self.review_access(&review::subject(spec)?, spec).await
            }
        }
    }

    async fn review_access(&self, user: &User, spec: &Value) -> Result<Value, ApiError> {
        review::check(spec, None)?;
        let review = AccessReview::new(spec);
        let request = review.attributes();
        let (decision, reason) = self.explain(user, &request).await?;
        let roles = self.api.admission().policy();

        let status = match decision {
            Decision::Allowed => AccessStatus {
                allowed: true,
                reason: reason.or_else(|| roles.reason(user, &request)),
            },
            Decision::Denied(why) | Decision::Unrelated(why) => AccessStatus {
                allowed: false,
                reason: Some(why).filter(|why| !why.is_empty()),
            },
        };
        Ok(json!(status))
    }

    async fn review_token(&self, spec: &Value) -> Result<Value, ApiError> {
        let token = authentication_v1::TokenReviewSpec::of(spec).token();
        if token.is_empty() {
            return Err(ApiError::bad_request(
                "token is required for TokenReview in authentication",
            ));
        }

        let issuer = self.authenticator.issuer();
        let ours = || {
            let credentials = self.authenticator.read_token(token, clock::unix_s());
            credentials
                .map_err(|_| "the token is malformed, expired or not of this cluster".to_owned())
        };
        let credentials = match self.outside_user(token).await {
            Ok(Some(user)) => {
                return Ok(match self.with_credentials(user, token) {
                    Ok((user, credentials)) => {
                        token_review::status_at(issuer, spec, &credentials, Some(user))
                    }
                    Err(revoked) => json!({"user": {}, "error": revoked.message}),
                });
            }
            Ok(None) => ours(),
            Err(error) => Err(error.message),
        };

        let error = match (credentials, &self.token_webhook) {
            (Ok(credentials), _) => {
                return Ok(token_review::status_at(
                    issuer,
                    spec,
                    &credentials,
                    self.user_of(&credentials).await?,
                ));
            }
            (Err(error), None) => error,
            (Err(_), Some(webhook)) => {
                match webhook
                    .ask(token, &token_review::audiences_at(issuer, spec))
                    .await
                {
                    Ok(Some(Accepted { user, audiences })) => {
                        match self.with_credentials(user, token) {
                            Ok((user, _)) => {
                                return Ok(
                                    json!({"authenticated": true, "user": user.info(), "audiences": audiences}),
                                );
                            }
                            Err(revoked) => revoked.message,
                        }
                    }
                    Ok(None) => "invalid bearer token".to_owned(),
                    Err(error) => format!("the authentication webhook failed: {error}"),
                }
            }
        };
        Ok(json!({"user": {}, "error": error}))
    }
}
