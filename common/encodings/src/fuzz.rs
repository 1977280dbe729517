//! The fuzz targets of this crate, which `tests/fuzz` runs.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::jwt;

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const JWT: Target = (jwt, || {
    let header = r#"{"alg":"ES256","kid":"k"}"#;
    let claims = r#"{"sub":"\u00e9","aud":["a"],"exp":1.5e9,"kubernetes.io":{"pod":null}}"#;
    let lines = format!("{header}\n{claims}\nsignature");
    vec![encode_lines(lines.as_bytes()).into(), lines.into()]
});

/// The input as a token, and its lines as the parts of one, because a fuzzer cannot write JSON in
/// base64.
fn jwt(data: &[u8]) -> bool {
    [
        verify(&String::from_utf8_lossy(data)),
        verify(&encode_lines(data)),
    ]
    .contains(&true)
}

fn encode_lines(data: &[u8]) -> String {
    let parts = data
        .split(|byte| *byte == b'\n')
        .map(|line| URL_SAFE_NO_PAD.encode(line));
    Vec::from_iter(parts).join(".")
}

fn verify(token: &str) -> bool {
    assert_eq!(
        jwt::verify::<Value>(token, |_| false),
        None,
        "only a genuine proof yields claims"
    );

    let unverified = jwt::unverified_claims(token);
    let verified = jwt::verify::<Value>(token, |proof| {
        let signature = URL_SAFE_NO_PAD.encode(proof.signature);
        let spelling = [proof.message, b".", signature.as_bytes()].concat();
        assert_eq!(
            spelling,
            token.as_bytes(),
            "a proof has one spelling, and covers the whole token"
        );
        true
    });
    assert!(
        verified.is_none() || verified == unverified,
        "the claims that choose the keys are those that count"
    );

    verified.is_some()
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    let (run, seeds) = JWT;
    for seed in seeds() {
        assert!(run(&seed), "{}", seed.escape_ascii());
        (0..seed.len()).for_each(|length| _ = run(&seed[..length]));
    }
}
