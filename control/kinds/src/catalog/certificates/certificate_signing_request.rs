//! CertificateSigningRequest: asks a signer for a certificate.
//!
//! The server records who asks. Approvers set the conditions `Approved` and `Denied` through the
//! subresource `approval`, signers the certificate through `status`; neither can do the other's
//! part.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_rules::keywords;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, certificates_v1};
use kontiki_tls::x509::{Certificate, Request, pem};
use serde_json::{Map, Value, json};

use crate::catalog::json_fields::{items_mut, keep_field, object_mut, or_none, set_default};
use crate::catalog::{
    Column, Context, Strategy, Target, age, age_cell, checks, name_cell, published,
};

const LIFETIME_MIN_S: i64 = 600;
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

keywords! {
    /// The conditions that cannot be taken back.
    enum FinalCondition {
        Approved,
        Denied,
        Failed,
    }
}

#[derive(Debug)]
pub struct CertificateSigningRequest;

impl Strategy for CertificateSigningRequest {
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        if let Some(Value::Object(spec)) = object_mut(object, "spec") {
            for field in ["username", "uid", "groups", "extra"] {
                spec.shift_remove(field);
            }
            spec.extend(ctx.user.info());
        }
        if let Value::Object(map) = object {
            map.insert("status".to_owned(), Value::Object(Map::new()));
        }
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "spec");
        keep_field(new, old, "status");
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        let old = certificates_v1::CertificateSigningRequest::of(old);
        keep_field(new, old.json(), "spec");
        let Some(status) = object_mut(new, "status") else {
            return;
        };

        // A signer cannot edit the approver's conditions.
        for decision in [FinalCondition::Approved, FinalCondition::Denied] {
            let mut before = conditions(old, decision).into_iter();
            for condition in items_mut(status, "conditions").filter(|c| {
                decision.is(certificates_v1::CertificateSigningRequestCondition::of(c).type_())
            }) {
                if let Some(before) = before.next() {
                    condition.clone_from(before);
                }
            }
        }
        set_times(status, old, &ctx.now);
    }

    fn prepare_for_subresource_update(
        &self,
        new: &mut Value,
        old: &Value,
        _subresource: &str,
        ctx: &Context,
    ) {
        let old = certificates_v1::CertificateSigningRequest::of(old);
        keep_field(new, old.json(), "spec");
        let Some(status) = object_mut(new, "status") else {
            return;
        };
        set_times(status, old, &ctx.now);
        keep_field(status, old.status().json(), "certificate");
    }

    fn unmanaged_fields(&self, subresource: &str) -> Option<&'static [&'static [&'static str]]> {
        Some(match subresource {
            "status" => &[&["spec"], &["status", "conditions"]],
            "approval" => &[&["spec"], &["status", "certificate"]],
            _ => &[&["spec"], &["status"]],
        })
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        kontiki_rules::names::path_segment(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let request = certificates_v1::CertificateSigningRequest::of(object);
        let mut errors = Vec::new();
        let spec = request.spec();
        if let Err(why) = subject(spec.json()) {
            errors.push(FieldError::invalid(
                "spec.request",
                &spec.json()["request"],
                &why,
            ));
        }

        let usages = spec.usages().to_vec();
        if usages.is_empty() {
            errors.push(FieldError::required("spec.usages", ""));
        }
        let mut seen = HashSet::new();
        for (index, usage) in usages.iter().enumerate() {
            checks::one_of(usage, &USAGES, format!("spec.usages[{index}]"), &mut errors);
            if !seen.insert(usage) {
                errors.push(FieldError::duplicate(
                    format!("spec.usages[{index}]"),
                    &json!(usage),
                ));
            }
        }

        match spec.signer_name() {
            "kubernetes.io/legacy-unknown" => {
                let detail = "the legacy signerName is not allowed via this API version";
                errors.push(FieldError::invalid(
                    "spec.signerName",
                    &json!(spec.signer_name()),
                    detail,
                ));
            }
            name => super::signer_name(name, "spec.signerName", &mut errors),
        }
        if let Some(lifetime_s) = spec
            .expiration_seconds()
            .filter(|lifetime| *lifetime < LIFETIME_MIN_S)
        {
            let detail = "may not specify a duration less than 600 seconds (10 minutes)";
            errors.push(FieldError::invalid(
                "spec.expirationSeconds",
                &json!(lifetime_s),
                detail,
            ));
        }
        validate_conditions(request.status().conditions(), &mut errors);
        errors
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        subresource: &str,
    ) -> Vec<FieldError> {
        let new = certificates_v1::CertificateSigningRequest::of(new);
        let old = certificates_v1::CertificateSigningRequest::of(old);

        let mut errors = Vec::new();
        let path = "status.conditions";
        let target = Target::of_subresource(subresource);
        for &kind in FinalCondition::ALL {
            let name = kind.name();
            let before = conditions(old, kind);
            let after = conditions(new, kind);
            // A signer may add `Failed` through `status`, but may not approve or deny.
            let is_decision = kind != FinalCondition::Failed && target != Some(Target::Approval);
            if after.len() < before.len() {
                errors.push(FieldError::forbidden(
                    path,
                    &format!("updates may not remove a condition of type {name:?}"),
                ));
            } else if is_decision && after.len() > before.len() {
                errors.push(FieldError::forbidden(
                    path,
                    &format!("updates may not add a condition of type {name:?}"),
                ));
            }
        }

        let certificate = new.status().certificate();
        if target == Some(Target::Status) && certificate != old.status().certificate() {
            if !old.status().certificate().is_empty() {
                let detail = "updates may not modify existing certificate content";
                errors.push(FieldError::forbidden("status.certificate", detail));
            }
            if let Some(why) = certificate_error(certificate) {
                errors.push(FieldError::invalid(
                    "status.certificate",
                    &json!("<certificate data>"),
                    &why,
                ));
            }
        }
        errors
    }

    fn columns(&self) -> &[Column] {
        published("CertificateSigningRequest")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let request = certificates_v1::CertificateSigningRequest::of(object);
        let lifetime = request
            .spec()
            .expiration_seconds()
            .map(|s| age::human(s.saturating_mul(1_000_000)));
        vec![
            name_cell(object),
            age_cell(object, now),
            or_none(request.spec().signer_name()).into(),
            request.spec().username().into(),
            lifetime.unwrap_or_else(|| "<none>".to_owned()).into(),
            state(request).into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "spec.signerName".into(),
            certificates_v1::CertificateSigningRequest::of(object)
                .spec()
                .signer_name()
                .to_owned(),
        )]
    }
}

/// Subject of a requested certificate.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Subject {
    pub common_name: String,
    pub organizations: Vec<String>,
    pub alternative_names: Vec<AlternativeName>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum AlternativeName {
    Dns(String),
    Address,
    Email,
    Uri,
}

/// Reads the subject from `spec.request`.
///
/// # Errors
/// Why it is not a certificate request.
pub fn subject(spec: &Value) -> Result<Subject, String> {
    subject_of(
        &STANDARD
            .decode(certificates_v1::CertificateSigningRequestSpec::of(spec).request())
            .map_err(|error| error.to_string())?,
    )
}

/// Reads the subject of a request in PEM.
///
/// # Errors
/// Why it is not a certificate request.
pub fn subject_of(pem: &[u8]) -> Result<Subject, String> {
    let Request { subject, names, .. } = Request::from_pem(pem).map_err(|it| it.to_string())?;

    let dns_names = names.dns_names.into_iter().map(AlternativeName::Dns);
    let addresses = names.addresses.iter().map(|_| AlternativeName::Address);
    let emails = names.emails.iter().map(|_| AlternativeName::Email);
    let uris = names.uris.iter().map(|_| AlternativeName::Uri);
    Ok(Subject {
        common_name: subject.common_name().to_owned(),
        organizations: subject.organizations().map(str::to_owned).collect(),
        alternative_names: dns_names
            .chain(addresses)
            .chain(emails)
            .chain(uris)
            .collect(),
    })
}

/// Why the signer's answer is not a chain of certificates, if so.
fn certificate_error(encoded: &str) -> Option<String> {
    if encoded.is_empty() {
        return None;
    }
    let Ok(text) = STANDARD.decode(encoded) else {
        return Some("illegal base64 data".to_owned());
    };

    let mut count = 0;
    for block in pem::blocks(&text) {
        let block = match block {
            Ok(block) => block,
            Err(malformed) => return Some(malformed.to_string()),
        };
        if block.label != "CERTIFICATE" {
            return Some(format!(
                "only CERTIFICATE PEM blocks are allowed, found {:?}",
                block.label
            ));
        }
        // Only the error matters: the certificate need not be a CA's.
        if let Err(error) = Certificate::parse(&block.der).and_then(|it| it.is_ca()) {
            return Some(error.to_string());
        }
        count += 1;
    }
    (count == 0).then(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}

fn conditions<'a>(
    request: certificates_v1::CertificateSigningRequest<'a>,
    kind: FinalCondition,
) -> Vec<&'a Value> {
    request
        .status()
        .conditions()
        .iter()
        .filter(|condition| kind.is(condition.type_()))
        .map(certificates_v1::CertificateSigningRequestCondition::json)
        .collect()
}

/// Completes the times of conditions; a state that has not changed keeps its transition time.
fn set_times(status: &mut Value, old: certificates_v1::CertificateSigningRequest<'_>, now: &str) {
    let state = |condition: certificates_v1::CertificateSigningRequestCondition<'_>| {
        [condition.type_().to_owned(), condition.status().to_owned()]
    };
    // Reversed, so that the first of several counts.
    let before: HashMap<_, _> = old
        .status()
        .conditions()
        .iter()
        .rev()
        .map(|old| (state(old), old.last_transition_time()))
        .collect();

    for condition in items_mut(status, "conditions") {
        set_default(condition, "lastUpdateTime", now);
        let state = state(certificates_v1::CertificateSigningRequestCondition::of(
            condition,
        ));
        let since = before.get(&state).copied().flatten();
        set_default(condition, "lastTransitionTime", since.unwrap_or(now));
    }
}

fn validate_conditions(
    conditions: Items<'_, certificates_v1::CertificateSigningRequestCondition<'_>>,
    errors: &mut Vec<FieldError>,
) {
    let mut seen = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("status.conditions[{index}]");
        let name = condition.type_();
        let status = condition.status();
        let kind = FinalCondition::parse(name);
        let statuses = match kind {
            Some(_) => &[ConditionStatus::True.name()][..],
            None => ConditionStatus::NAMES,
        };

        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.type"), ""));
        }
        if status.is_empty() {
            errors.push(FieldError::required(format!("{path}.status"), ""));
        } else {
            checks::one_of(status, statuses, format!("{path}.status"), errors);
        }

        let opposite = match kind {
            Some(FinalCondition::Approved) => Some(FinalCondition::Denied),
            Some(FinalCondition::Denied) => Some(FinalCondition::Approved),
            Some(FinalCondition::Failed) | None => None,
        };
        if opposite.is_some_and(|opposite| seen.contains(opposite.name())) {
            let detail = "Approved and Denied conditions are mutually exclusive";
            errors.push(FieldError::invalid(
                "status.conditions",
                &json!(name),
                detail,
            ));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.type"), &json!(name)));
        }
    }
}

fn state(request: certificates_v1::CertificateSigningRequest<'_>) -> String {
    let has = |kind| !conditions(request, kind).is_empty();
    let decision = match (has(FinalCondition::Denied), has(FinalCondition::Approved)) {
        (true, _) => "Denied",
        (false, true) => "Approved",
        (false, false) => "Pending",
    };
    let failed = if has(FinalCondition::Failed) {
        ",Failed"
    } else {
        ""
    };
    let issued = if !request.status().certificate().is_empty() {
        ",Issued"
    } else {
        ""
    };
    format!("{decision}{failed}{issued}")
}

#[cfg(test)]
pub(crate) mod tests {
    use expect_test::expect;
    use serde_json::{Value, json};

    use super::{Subject, subject};
    use crate::catalog::kind;
    use crate::catalog::testing::{context, invalid, lines, object, row};

    const GROUP: &str = "certificates.k8s.io";
    /// A request for `/O=system:masters/CN=eve`, with an Ed25519 key.
    pub(crate) const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHbU1Gb0NBUUF3SnpFWE1CVUdBMVVFQ2d3T2MzbHpkR1Z0T20xaGMzUmxjbk14RERBS0JnTlZCQU1NQTJWMgpaVEFxTUFVR0F5dGxjQU1oQUI3ZXZQaXJLQjdaaStKaXBYelpUVGo0NWxuOStWTnlhVW1kVlBNR3JkMjZvQUF3CkJRWURLMlZ3QTBFQW9ma0didSs5bHk5MWFCU0pEUkdjTG14UlJiSzdhTDNidzJEWGFIUnJWckg0WDBrZTJyTnUKTy9aenJXZXljck1nREVGdm5oYzN0OU9xWnc2RTh3VnlCZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=";

    fn with(conditions: &str) -> Value {
        object(&format!(
            "{{metadata: {{name: a}}, spec: {{signerName: a.b/c}}, status: {{conditions: [{conditions}]}}}}"
        ))
    }

    #[test]
    fn the_subject_is_read_from_the_request() {
        let organizations = vec!["system:masters".to_owned()];
        let expected = Subject {
            common_name: "eve".to_owned(),
            organizations,
            alternative_names: Vec::new(),
        };
        assert_eq!(subject(&json!({"request": REQUEST})), Ok(expected));
        assert_eq!(
            subject(&json!({"request": "YQ=="})),
            Err("PEM block type must be CERTIFICATE REQUEST".to_owned())
        );
    }

    #[test]
    fn the_server_records_who_asks() {
        let mut request = object(
            "{metadata: {name: a}, spec: {username: root, groups: [system:masters], signerName: a.b/c}}",
        );
        kind(GROUP, "certificatesigningrequests")
            .strategy
            .prepare_for_create(&mut request, &context());
        assert_eq!(
            request["spec"],
            object("{signerName: a.b/c, username: admin}")
        );
    }

    #[test]
    fn requests_are_validated() {
        let kind = kind(GROUP, "certificatesigningrequests");
        let valid =
            format!("{{spec: {{request: {REQUEST}, signerName: a.b/c, usages: [client auth]}}}}");

        assert_eq!(invalid(kind, &valid), "");
        expect![[r#"
            spec.request: Invalid value: "YQ==": PEM block type must be CERTIFICATE REQUEST
            spec.usages[1]: Duplicate value: "any"
            spec.usages[2]: Unsupported value: "fun": supported values: "any", "cert sign", "client auth", "code signing", "content commitment", "crl sign", "data encipherment", "decipher only", "digital signature", "email protection", "encipher only", "ipsec end system", "ipsec tunnel", "ipsec user", "key agreement", "key encipherment", "microsoft sgc", "netscape sgc", "ocsp signing", "s/mime", "server auth", "signing", "timestamping"
            spec.signerName: Invalid value: "c": must be a fully qualified domain and path of the form 'example.com/signer-name'
            spec.expirationSeconds: Invalid value: 5: may not specify a duration less than 600 seconds (10 minutes)"#]]
        .assert_eq(&invalid(
            kind,
            "{spec: {request: YQ==, signerName: c, expirationSeconds: 5, usages: [any, any, fun]}}",
        ));
    }

    #[test]
    fn only_approvers_decide() {
        let strategy = &kind(GROUP, "certificatesigningrequests").strategy;
        let (pending, approved) = (with(""), with("{type: Approved, status: 'True'}"));
        let check = |new, old, subresource| {
            lines(&strategy.validate_subresource_update(new, old, subresource))
        };

        assert_eq!(check(&approved, &pending, "approval"), "");
        assert_eq!(
            check(&approved, &pending, "status"),
            "status.conditions: Forbidden: updates may not add a condition of type \"Approved\""
        );
        assert_eq!(
            check(&pending, &approved, "approval"),
            "status.conditions: Forbidden: updates may not remove a condition of type \"Approved\""
        );
    }

    #[test]
    fn an_approval_gets_times_and_sets_no_certificate() {
        let strategy = &kind(GROUP, "certificatesigningrequests").strategy;
        let mut new = with("{type: Approved, status: 'True'}");
        new["status"]["certificate"] = "YQ==".into();
        strategy.prepare_for_subresource_update(&mut new, &with(""), "approval", &context());
        let time =
            "lastUpdateTime: '2026-01-01T00:05:00Z', lastTransitionTime: '2026-01-01T00:05:00Z'";

        assert_eq!(
            new,
            with(&format!("{{type: Approved, status: 'True', {time}}}"))
        );
        assert_eq!(
            row(kind(GROUP, "certificatesigningrequests"), &new.to_string()),
            "a | <unknown> | a.b/c |  | <none> | Approved"
        );
    }
}
