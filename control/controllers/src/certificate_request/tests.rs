use expect_test::expect;
use kontiki_informers::action::Failure;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

use super::*;
use crate::cluster::fixture::{at, now, stamp};
use crate::simulation::Simulation;

fn pem(common_name: &str, organization: &str) -> Value {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, organization);
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    let request = params
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
        .unwrap();
    json!(k8s_openapi::ByteString(request.into_bytes()))
}

fn request(spec: &Value, status: &Value) -> Value {
    let mut all = json!({
        "username": "system:node:a",
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"],
        "request": pem("system:node:a", "system:nodes"),
    });
    all.as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    json!({
        "kind": "CertificateSigningRequest", "metadata": {"name": "r", "creationTimestamp": stamp(0)},
        "spec": all, "status": status,
    })
}

fn condition(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "lastUpdateTime": stamp(0)})
}

fn plan(request: Value, attempt: &Attempt, after_s: i64) -> Plan {
    let cluster = Cluster::default().with([request]);
    CertificateRequests.reconcile(&cluster, &Key::cluster("r"), attempt, at(after_s))
}

/// What a plan does, and how many hours later the next reconcile follows.
fn shown(plan: &Plan) -> String {
    let action = |action: &Action| match action {
        Action::RequireAllowed { review } => {
            format!(
                "require {}",
                review["resourceAttributes"]["subresource"]
                    .as_str()
                    .unwrap()
            )
        }
        Action::Patch {
            subresource, patch, ..
        } => {
            let condition = patch["status"]["conditions"]
                .as_array()
                .unwrap()
                .last()
                .unwrap();
            let text = |field: &str| condition[field].as_str().unwrap().to_owned();
            format!(
                "{} {} {}: {}",
                subresource.unwrap(),
                text("type"),
                text("reason"),
                text("message")
            )
        }
        Action::Certify { order, .. } => {
            format!("certify {:?} for {:?}", order.usages, order.lifetime)
        }
        Action::Delete { .. } => "delete".to_owned(),
        other => panic!("unexpected {other:?}"),
    };
    let wake = plan
        .wake_at
        .map(|at| format!("wake in {} h", (at.as_second() - now().as_second()) / 3600));
    plan.actions()
        .map(action)
        .chain(wake)
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
fn kubelets_are_approved_if_a_role_allows_it() {
    let refused = Attempt {
        failures: 1,
        last: Some(Failure::NotAllowed(String::new())),
    };
    expect![[r#"
        require selfnodeclient
        approval Approved AutoApproved: Auto approving self kubelet client certificate after SubjectAccessReview.
        wake in 24 h"#]]
    .assert_eq(&shown(&plan(request(&json!({}), &json!({})), &Attempt::default(), 0)));
    expect![[r#"
        require nodeclient
        approval Approved AutoApproved: Auto approving kubelet client certificate after SubjectAccessReview.
        wake in 24 h"#]]
    .assert_eq(&shown(&plan(request(&json!({}), &json!({})), &refused, 0)));
}

#[test]
fn other_requests_wait_for_an_approver() {
    for spec in [
        json!({"signerName": "kubernetes.io/kube-apiserver-client"}),
        json!({"signerName": "example.com/own"}),
        json!({"request": pem("ann", "dev")}),
    ] {
        assert_eq!(
            shown(&plan(request(&spec, &json!({})), &Attempt::default(), 0)),
            "wake in 24 h",
            "{spec}"
        );
    }
}

#[test]
fn approved_requests_are_signed_or_fail() {
    let approved = json!({"conditions": [condition("Approved")]});
    let signed = |spec: Value| shown(&plan(request(&spec, &approved), &Attempt::default(), 0));

    expect![[r#"
        certify [DigitalSignature, ClientAuth] for 31536000s
        wake in 24 h"#]]
    .assert_eq(&signed(json!({})));
    expect![[r#"
        certify [DigitalSignature, ClientAuth] for 7200s
        wake in 24 h"#]]
    .assert_eq(&signed(json!({"expirationSeconds": 7200})));
    expect![[r#"
        status Failed SignerValidationFailure: subject organization is not system:nodes
        wake in 24 h"#]]
    .assert_eq(&signed(json!({"request": pem("system:node:a", "dev")})));
    expect![[r#"
        status Failed SignerValidationFailure: PEM block type must be CERTIFICATE REQUEST
        wake in 24 h"#]]
    .assert_eq(&signed(json!({"request": "YQ=="})));
    assert_eq!(
        signed(json!({"signerName": "example.com/own"})),
        "wake in 24 h"
    );
}

#[test]
fn old_requests_are_deleted() {
    let certificate = k8s_openapi::ByteString(b"x".to_vec());
    for (status, hours) in [
        (json!({}), 24),
        (json!({"conditions": [condition("Approved")]}), 24),
        (
            json!({"conditions": [condition("Approved")], "certificate": certificate}),
            1,
        ),
        (json!({"conditions": [condition("Denied")]}), 1),
        (
            json!({"conditions": [condition("Approved"), condition("Failed")]}),
            1,
        ),
    ] {
        let spec = json!({"signerName": "example.com/own"});
        let after = |seconds| shown(&plan(request(&spec, &status), &Attempt::default(), seconds));
        assert_eq!(
            after(hours * 3600 - 1),
            format!("wake in {hours} h"),
            "{status}"
        );
        assert_eq!(after(hours * 3600), "delete", "{status}");
    }
}

#[test]
fn a_request_is_approved_and_signed_despite_faults() {
    let mut simulation = Simulation::new([request(&json!({}), &json!({}))]);
    assert_eq!(
        simulation.settle(&CertificateRequests, &Key::cluster("r")),
        ["certify CertificateSigningRequest r"]
    );
}

#[test]
fn a_token_does_not_take_the_name_of_a_ready_node() {
    let is_approved = |username: &str, ready: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        let node = json!({"kind": "Node", "metadata": {"name": "a"}, "status": status});
        let cluster =
            Cluster::default().with([request(&json!({"username": username}), &json!({})), node]);
        let plan =
            CertificateRequests.reconcile(&cluster, &Key::cluster("r"), &Attempt::default(), now());
        shown(&plan).contains("Approved")
    };

    assert!(!is_approved("system:bootstrap:abcdef", "True"));
    assert!(
        is_approved("system:bootstrap:abcdef", "Unknown") && is_approved("system:node:a", "True")
    );

    let stale = request(&json!({"username": "system:bootstrap:abcdef"}), &json!({}));
    assert_eq!(plan(stale, &Attempt::default(), 301).actions().count(), 0);
}

#[test]
fn a_node_renews_within_its_epoch() {
    let epoch = |spec: Value| {
        let plan = plan(
            request(&spec, &json!({"conditions": [condition("Approved")]})),
            &Attempt::default(),
            0,
        );
        let Some(Action::Certify { order, .. }) = plan.actions().next() else {
            panic!("not signed: {plan:?}")
        };
        order.epoch.clone().unwrap()
    };

    assert_eq!(epoch(json!({})), Epoch::Inherited(0));
    assert_eq!(
        epoch(json!({"extra": {EPOCH_EXTRA: ["7"]}})),
        Epoch::Inherited(7)
    );
    assert_eq!(
        epoch(json!({"username": "system:bootstrap:abcdef", "extra": {EPOCH_EXTRA: ["7"]}})),
        Epoch::Inherited(7)
    );
    assert_eq!(
        epoch(json!({"username": "admin", "extra": {EPOCH_EXTRA: ["7"]}})),
        Epoch::Current {
            node: "a".to_owned()
        }
    );
}
