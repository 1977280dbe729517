//! The fuzz targets of this crate, which `tests/fuzz` runs.

mod seeds;

use rustls::pki_types::CertificateDer;

use crate::Owner;
use crate::user::User;
use crate::x509::constraints::{Constraints, policies_allow};
use crate::x509::{Certificate, Request, Subject, pem};

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const X509: Target = (x509, seeds::all);

const REQUEST_LABEL: &str = "CERTIFICATE REQUEST";

/// Reads the input as a certificate and as a request, each both in DER and in PEM. A fuzzer cannot
/// write DER in base64.
fn x509(data: &[u8]) -> bool {
    let blocks = pem::blocks(data).into_iter().flatten();
    let certificates = blocks.filter(|block| certificate(&block.der)).count();

    [
        certificates > 0,
        certificate(data),
        request(data),
        request(&to_pem(REQUEST_LABEL, data)),
    ]
    .contains(&true)
}

fn to_pem(label: &str, der: &[u8]) -> Vec<u8> {
    let base64 = kontiki_encodings::bytes::encode(der);
    format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n").into_bytes()
}

fn certificate(der: &[u8]) -> bool {
    let Ok(certificate) = Certificate::parse(der) else {
        return false;
    };
    check_reissued(&certificate, &certificate.subject);

    // A server runs all of this on a client's certificate. None of it may panic.
    let _ = certificate.key();
    let _ = User::of(&certificate);
    let owner = Owner::of(&CertificateDer::from(der)).expect("a certificate has an owner");
    let _ = owner.is_for("a.example.test");

    // The certificate serves as its own issuer, so that one input has both sides of each rule.
    if let Ok(constraints) = Constraints::of(&certificate) {
        let _ = constraints.names.allow(&certificate.names);
        let issuers = [false, true].map(|is_self_issued| (&constraints.policies, is_self_issued));
        let _ = policies_allow(issuers.into_iter(), &constraints.policies);
    }
    true
}

fn request(text: &[u8]) -> bool {
    let Ok(request) = Request::from_pem(text) else {
        return false;
    };

    let template = seeds::certificate();
    let template = Certificate::parse(&template).expect("a seed is valid");
    check_reissued(&template, &request.subject);
    true
}

/// Checks that a certificate which we issue for `subject` names the user that we have read.
fn check_reissued(template: &Certificate<'_>, subject: &Subject) {
    let Ok(der) = template.with_subject(subject, |_| Ok::<_, std::convert::Infallible>(vec![0]));
    let issued = Certificate::parse(&der).expect("we can read what we issue");

    assert_eq!(issued.subject.common_name(), subject.common_name());
    assert!(issued.subject.organizations().eq(subject.organizations()));
    assert_eq!(issued.subject.to_der(), subject.to_der());

    assert_eq!(issued.key_info(), template.key_info());
    assert_eq!(issued.names, template.names);
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    let (run, seeds) = X509;
    for seed in seeds() {
        assert!(run(&seed), "{}", seed.escape_ascii());
        (0..seed.len()).for_each(|length| _ = run(&seed[..length]));
    }
}
