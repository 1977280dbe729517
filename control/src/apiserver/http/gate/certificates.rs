//! Refuses client certificates that are revoked or have expired, and tells node agents which are.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use kontiki_auth::authentication::Credentials;
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::user;
use kontiki_encodings::metrics::{Metric, Page};
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::Gate;
use crate::apiserver::http::{HandlerResult, Peer, respond};
use crate::apiserver::revocation::records;
use crate::clock;

/// Upstream's, from half an hour to a year.
const LIFETIME_BOUNDS_S: [f64; 14] = [
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];
static LIFETIME: Metric<0> = Metric::histogram(
    "apiserver_client_certificate_expiration_seconds",
    "Remaining lifetime of the certificates that authenticate requests.",
    [],
    &LIFETIME_BOUNDS_S,
);
/// Users may have short lifetimes on purpose, so alerts look at this one.
static NODE_LIFETIME: Metric<0> = Metric::histogram(
    "kontiki_node_certificate_expiration_seconds",
    "Remaining lifetime of the certificates that authenticate requests of nodes.",
    [],
    &LIFETIME_BOUNDS_S,
);

pub(crate) fn write_metrics(page: &mut Page) {
    LIFETIME.write(page);
    NODE_LIFETIME.write(page);
}

impl Gate {
    /// # Errors
    /// 401 if the client's certificate is no longer valid.
    pub(crate) fn check_certificate(&self, peer: &Peer) -> Result<(), ApiError> {
        let Some(certificate) = peer.certificate() else {
            return Ok(());
        };
        let now_s = clock::unix_s();
        self.revocations.check(certificate, now_s)?;

        let left_s = (certificate.expires_s - now_s) as f64;
        LIFETIME.observe([], left_s);
        if certificate.node_name().is_some() {
            NODE_LIFETIME.observe([], left_s);
        }
        Ok(())
    }

    /// Asks the store, after a renewal has been signed. A Node that was deleted a moment ago would
    /// otherwise get a certificate of the next epoch, from a server that has not heard of the
    /// deletion yet.
    pub(crate) async fn confirm_certificate(&self, peer: &Peer) -> Result<(), ApiError> {
        let Some(certificate) = peer.certificate() else {
            return Ok(());
        };
        records::covering(self.api.storage(), certificate)
            .await?
            .check(certificate)
    }

    /// Waits until the client's connection has to be closed: its certificate is revoked or expired,
    /// or its CA retired.
    pub(crate) async fn certificate_ended(&self, peer: &Peer) {
        let Peer::Tls {
            certificates,
            leaf: Some(leaf),
            ..
        } = peer
        else {
            return std::future::pending().await;
        };

        tokio::select! {
            () = self.revocations.ended(leaf) => {}
            () = self.pki.distrusted(certificates) => {}
        }
    }

    /// `POST review`: a node agent asks about the certificate of one of its clients, given as
    /// base64 of DER.
    pub(crate) fn review_certificate(&self, caller: &User, body: &[u8]) -> HandlerResult {
        if !user::is_in(caller, user::AUTHENTICATED) {
            return Err(ApiError::unauthorized());
        }

        let review: Value = serde_json::from_slice(body).unwrap_or_default();
        let der = review["certificate"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());
        let certificate = der.and_then(|der| Certificate::from_der(&der));
        let certificate =
            certificate.ok_or_else(|| ApiError::bad_request("the review has no certificate"))?;

        let refusal = Credentials::of_certificate(Some(&certificate))
            .and_then(|_| self.revocations.check(&certificate, clock::unix_s()))
            .err();
        Ok(respond::json(
            StatusCode::OK,
            &json!({"refusal": refusal.map(|error| error.message)}),
        ))
    }
}
