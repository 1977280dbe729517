//! Answers token and access reviews, with the same functions that authenticate and authorize
//! requests.

use axum::body::Body;
use http::StatusCode;
use kontiki_auth::authentication::token_review;
use kontiki_auth::authentication::webhook::Accepted;
use kontiki_auth::authorization::review::AccessReview;
use kontiki_auth::authorization::{Decision, review};
use kontiki_kinds::catalog::{Kind, User};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{authentication_v1, authorization_v1};
use serde_json::{Value, json};

use super::Gate;
use super::access::with_credentials;
use crate::apiserver::http::route::ResourcePath;
use crate::apiserver::http::{Call, HandlerResult, body, negotiate, respond};
use crate::clock;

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
        let spec = &review["spec"];

        let (kind, status) = match (
            path.group.as_str(),
            path.resource.as_str(),
            path.namespace.as_deref(),
        ) {
            ("authentication.k8s.io", "selfsubjectreviews", None) => {
                ("SelfSubjectReview", json!({"userInfo": call.user.info()}))
            }
            ("authentication.k8s.io", "tokenreviews", None) => {
                ("TokenReview", self.review_token(spec).await?)
            }
            ("authorization.k8s.io", "selfsubjectaccessreviews", None) => (
                "SelfSubjectAccessReview",
                self.review_access(&call.user, spec).await?,
            ),
            ("authorization.k8s.io", "selfsubjectrulesreviews", None) => {
                let namespace = authorization_v1::SelfSubjectRulesReviewSpec::of(spec).namespace();
                if namespace.is_empty() {
                    return Err(ApiError::bad_request("no namespace on request"));
                }
                (
                    "SelfSubjectRulesReview",
                    review::rules(&call.user, namespace, self.api.admission().policy()),
                )
            }
            ("authorization.k8s.io", "subjectaccessreviews", None) => (
                "SubjectAccessReview",
                self.review_access(&review::subject(spec)?, spec).await?,
            ),
            ("authorization.k8s.io", "localsubjectaccessreviews", Some(namespace)) => {
                review::check(spec, Some(namespace))?;
                (
                    "LocalSubjectAccessReview",
                    self.review_access(&review::subject(spec)?, spec).await?,
                )
            }
            _ => return Err(ApiError::unknown_resource()),
        };

        let api_version = kontiki_kinds::catalog::group_version(&path.group, &path.version);
        let mut answer = json!({"kind": kind, "apiVersion": api_version, "metadata": {"creationTimestamp": null}});
        if kind == "SelfSubjectRulesReview" {
            // Upstream answers with a new object.
            answer["metadata"] = json!({});
            answer["spec"] = json!({});
        } else if !spec.is_null() {
            answer["spec"] = spec.clone();
        }

        if let Some(namespace) = &path.namespace {
            answer["metadata"]["namespace"] = namespace.as_str().into();
        }
        answer["status"] = status;
        Ok(respond::json(StatusCode::CREATED, &answer))
    }

    async fn review_access(&self, user: &User, spec: &Value) -> Result<Value, ApiError> {
        review::check(spec, None)?;
        let review = AccessReview::new(spec);
        let request = review.attributes();
        let (decision, reason) = self.explain(user, &request).await?;
        let roles = self.api.admission().policy();
        Ok(match decision {
            Decision::Allowed => match reason.or_else(|| roles.reason(user, &request)) {
                Some(reason) => json!({"allowed": true, "reason": reason}),
                None => json!({"allowed": true}),
            },
            Decision::Denied(why) | Decision::Unrelated(why) if why.is_empty() => {
                json!({"allowed": false})
            }
            Decision::Denied(why) | Decision::Unrelated(why) => {
                json!({"allowed": false, "reason": why})
            }
        })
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
                let (user, credentials) = with_credentials(user);
                return Ok(token_review::status_at(
                    issuer,
                    spec,
                    &credentials,
                    Some(user),
                ));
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
                        return Ok(
                            json!({"authenticated": true, "user": user.info(), "audiences": audiences}),
                        );
                    }
                    Ok(None) => "invalid bearer token".to_owned(),
                    Err(error) => format!("the authentication webhook failed: {error}"),
                }
            }
        };
        Ok(json!({"user": {}, "error": error}))
    }
}
