//! CertificateApproval and CertificateSigning: only those who may `approve` or `sign` for a signer
//! decide on its requests. ClusterTrustBundleAttest: only those who may `attest` for a signer
//! publish its trust anchors.

use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_kinds::catalog::json_fields::text;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::certificates_v1::{CertificateSigningRequest, PodCertificateRequest};
use serde_json::Value;

use crate::authorization;
use crate::authorization::node::NoPods;
use crate::authorization::rbac::roles_in;
use crate::authorization::{Decision, ResourceRequest, authorize};

const GROUP: &str = "certificates.k8s.io";
const POD_REQUESTS: &str = "podcertificaterequests";

#[derive(Debug)]
pub(crate) struct CertificateApproval;

impl Plugin for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        _object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        match updated(write, "approval") {
            Some(old) => require(write, old, "approve", view),
            None => Ok(()),
        }
    }
}

#[derive(Debug)]
pub(crate) struct CertificateSigning;

impl Plugin for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let is_same = |old: &Value| {
            let old = CertificateSigningRequest::of(old).status();
            let new = CertificateSigningRequest::of(object).status();
            old.certificate() == new.certificate()
                && old.conditions().as_slice() == new.conditions().as_slice()
        };
        match updated(write, "status") {
            Some(old) if !is_same(old) => require(write, old, "sign", view),
            Some(old)
                if write.kind.resource == POD_REQUESTS
                    && PodCertificateRequest::of(old).status()
                        != PodCertificateRequest::of(object).status() =>
            {
                require(write, old, "sign", view)
            }
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ClusterTrustBundleAttest;

impl Plugin for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let signer = text(object, "/spec/signerName");
        if !write.is(GROUP, "clustertrustbundles")
            || write.operation == Operation::Delete
            || signer.is_empty()
        {
            return Ok(());
        }

        // The garbage collector may still change owners and finalizers. Labels count, because pods
        // select bundles by them.
        let parts = ["/spec", "/metadata/labels", "/metadata/annotations"];
        let is_same = write.old.is_some_and(|old| {
            parts
                .iter()
                .all(|part| old.pointer(part) == object.pointer(part))
        });
        if is_same || is_allowed(write, "attest", signer, view) {
            return Ok(());
        }

        Err(write.forbidden(&format!(
            "user not permitted to attest for signerName {signer:?}"
        )))
    }
}

/// The request that is updated through this subresource.
fn updated<'a>(write: &Attributes<'a>, subresource: &str) -> Option<&'a Value> {
    let is_request = write.kind.group == GROUP
        && ["certificatesigningrequests", POD_REQUESTS].contains(&write.kind.resource.as_str());
    let is_update = write.operation == Operation::Update && write.subresource == subresource;
    if is_request && is_update {
        write.old
    } else {
        None
    }
}

fn require(
    write: &Attributes<'_>,
    request: &Value,
    verb: &str,
    view: &dyn View,
) -> Result<(), ApiError> {
    let signer = text(request, "/spec/signerName");
    if is_allowed(write, verb, signer, view) {
        return Ok(());
    }
    Err(write.forbidden(&format!(
        "user not permitted to {verb} requests with signerName {signer:?}"
    )))
}

/// Whether the user has a right on the signer, or on all signers of its domain.
fn is_allowed(write: &Attributes<'_>, verb: &str, signer: &str, view: &dyn View) -> bool {
    let policy = roles_in(view);
    let may = |name: &str| {
        let request = ResourceRequest {
            verb,
            group: GROUP,
            resource: "signers",
            name,
            ..ResourceRequest::default()
        };
        let request = authorization::Attributes::Resource(request);
        authorize(write.user, &request, &*policy, &NoPods) == Decision::Allowed
    };

    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    may(signer) || may(&format!("{domain}/*"))
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::admission::Warnings;
    use kontiki_kinds::catalog::{User, kind};
    use serde_json::json;

    use super::*;

    /// A cluster in which ann may approve for `a.io/*`, and bob sign for `a.io/x`.
    struct Signers;

    impl View for Signers {
        fn get(
            &self,
            _group: &str,
            _resource: &str,
            _namespace: Option<&str>,
            _name: &str,
        ) -> Option<Value> {
            None
        }

        fn list(&self, _group: &str, resource: &str, _namespace: Option<&str>) -> Vec<Value> {
            let role = |name: &str, verb: &str, signer: &str| {
                let rule = json!({
                    "verbs": [verb], "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": [signer],
                });
                json!({"metadata": {"name": name}, "rules": [rule]})
            };
            let bound = |name: &str| {
                let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name});
                json!({"metadata": {"name": name}, "roleRef": role, "subjects": [{"kind": "User", "name": name}]})
            };
            match resource {
                "clusterroles" => vec![
                    role("ann", "approve", "a.io/*"),
                    role("bob", "sign", "a.io/x"),
                ],
                "clusterrolebindings" => vec![bound("ann"), bound("bob")],
                _ => Vec::new(),
            }
        }
    }

    fn update(
        plugin: &dyn Plugin,
        user: &str,
        subresource: &str,
        signer: &str,
        status: &Value,
    ) -> Option<String> {
        update_of(
            "certificatesigningrequests",
            plugin,
            user,
            subresource,
            signer,
            status,
        )
    }

    fn update_of(
        resource: &str,
        plugin: &dyn Plugin,
        user: &str,
        subresource: &str,
        signer: &str,
        status: &Value,
    ) -> Option<String> {
        let user = User::new(user, Vec::new());
        let old = json!({"spec": {"signerName": signer}});
        let write = Attributes {
            operation: Operation::Update,
            kind: kind(GROUP, resource),
            subresource,
            namespace: None,
            name: "r",
            user: &user,
            old: Some(&old),
            dry_run: false,
            options: &Value::Null,
            warnings: &Warnings::default(),
            audit: &Default::default(),
        };
        let new = json!({"spec": {"signerName": signer}, "status": status});
        plugin
            .validate(&write, &new, &Signers)
            .err()
            .map(|error| error.message)
    }

    #[test]
    fn only_approvers_of_the_signer_approve() {
        let approve =
            |user, signer| update(&CertificateApproval, user, "approval", signer, &json!({}));
        assert_eq!(approve("ann", "a.io/x"), None);
        let refused = approve("ann", "b.io/x").unwrap();
        assert!(
            refused.ends_with("user not permitted to approve requests with signerName \"b.io/x\""),
            "{refused}"
        );
        assert!(approve("bob", "a.io/x").is_some());
    }

    #[test]
    fn only_signers_change_certificates_and_conditions() {
        let sign = |user, status| update(&CertificateSigning, user, "status", "a.io/x", &status);
        assert_eq!(sign("bob", json!({"certificate": "YQ=="})), None);
        assert!(sign("ann", json!({"certificate": "YQ=="})).is_some());
        assert!(sign("ann", json!({"conditions": [{"type": "Failed"}]})).is_some());
        assert_eq!(sign("ann", json!({})), None);
    }

    #[test]
    fn only_signers_change_the_status_of_a_pods_request() {
        let status = json!({"certificateChain": "a"});
        let plugin = &CertificateSigning;
        let sign = |user| update_of(POD_REQUESTS, plugin, user, "status", "a.io/x", &status);
        assert_eq!(sign("bob"), None);
        assert!(sign("ann").is_some());
    }
}
