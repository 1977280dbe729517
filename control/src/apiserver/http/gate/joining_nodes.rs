//! Whether a join token admits a node's name. Agents ask through `/kontiki/v1/join`, and kubelets
//! through a CertificateSigningRequest.

use kontiki_auth::authentication::certificate::EPOCH_EXTRA;
use kontiki_auth::authentication::user::{BOOTSTRAP_PREFIX, NODE_PREFIX};
use kontiki_auth::join_token::{self, StoredToken};
use kontiki_encodings::bytes;
use kontiki_kinds::catalog::certificates::certificate_signing_request::subject_of;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_rules::names;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::Gate;
use crate::apiserver::api::{ObjectKey, WriteOptions};
use crate::apiserver::revocation::joins;

impl Gate {
    /// Returns the epoch for the node's certificate. The caller has verified the token.
    ///
    /// # Errors
    /// 403 if the token is older than the deletion of a Node with this name.
    pub(crate) async fn admit_node(
        &self,
        token_id: &str,
        node_name: &str,
    ) -> Result<u64, ApiError> {
        let epoch = self.admitted_epoch(token_id, node_name).await?;

        let secret = self.token_secret(token_id).await?;
        let token = secret.as_ref().and_then(StoredToken::read);
        // An impersonated token need not exist.
        if let Some(expires) = token.and_then(|token| token.expires) {
            let expires_s = expires.as_second().unsigned_abs();
            joins::record(self.api.storage(), node_name, token_id, expires_s).await?;
        }
        Ok(epoch)
    }

    /// If a join token asks for a node's certificate, admits the node, and lets the `request`
    /// record its epoch.
    pub(crate) async fn admit_kubelet(
        &self,
        request: &Value,
        options: &mut WriteOptions,
    ) -> Result<(), ApiError> {
        let token_id = options.user.name.strip_prefix(BOOTSTRAP_PREFIX);
        let Some((token_id, node_name)) = token_id.zip(requested_node(request)) else {
            return Ok(());
        };

        let epoch = if options.dry_run {
            self.admitted_epoch(token_id, &node_name).await?
        } else {
            self.admit_node(token_id, &node_name).await?
        };
        let extra = &mut options.user.extra;
        extra.insert(EPOCH_EXTRA.to_owned(), vec![epoch.to_string()]);
        Ok(())
    }

    async fn admitted_epoch(&self, token_id: &str, node_name: &str) -> Result<u64, ApiError> {
        let name = join_token::object_name(token_id);
        let key = ObjectKey::core("secrets", Some(join_token::NAMESPACE), &name).storage_key();

        let epoch = joins::admitted_epoch(self.api.storage(), node_name, &key).await?;
        epoch.ok_or_else(|| {
            tracing::warn!(token = token_id, node = node_name, "rejected the old token of a deleted node");
            let why = format!(
                "the Node {node_name} was deleted after this token was created; create another with `kontiki token create`"
            );
            ApiError::new(403, "Forbidden", why)
        })
    }
}

/// `None` for a name that no Node can have.
fn requested_node(request: &Value) -> Option<String> {
    let pem = bytes::decode(text(request, "/spec/request")).ok()?;
    let subject = subject_of(&pem).ok()?;
    let name = subject.common_name.strip_prefix(NODE_PREFIX)?;
    names::dns1123_subdomain(name)
        .is_none()
        .then(|| name.to_owned())
}
