//! A certificate and a request that have every field, string type and extension that we read.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::alg_id;

use super::{REQUEST_LABEL, to_pem};
use crate::x509::der::{
    BIT_STRING, BOOLEAN, GENERALIZED_TIME, INTEGER, OCTET_STRING, OID, SEQUENCE, SET, UTC_TIME,
    constructed, primitive, write,
};

pub(super) fn all() -> Vec<Vec<u8>> {
    let rsa_key = sequence(&[&write(INTEGER, &[&[0x7f; 8]]), &integer(3)]);
    vec![
        certificate(),
        certificate_for(&key_info(&alg_id::RSA_ENCRYPTION, &rsa_key)),
        request(),
        to_pem("CERTIFICATE", &certificate()),
        to_pem(REQUEST_LABEL, &request()),
    ]
}

pub(super) fn certificate() -> Vec<u8> {
    certificate_for(&key_info(&alg_id::ECDSA_P256, &[4; 65]))
}

fn certificate_for(key_info: &[u8]) -> Vec<u8> {
    let validity = sequence(&[
        &write(UTC_TIME, &[b"260101000000Z"]),
        &write(GENERALIZED_TIME, &[b"99991231235959Z"]),
    ]);
    let body = sequence(&[
        &write(constructed(0), &[&integer(2)]),
        &integer(1),
        &sequence(&[&alg_id::ED25519]),
        &name("kontiki-ca"),
        &validity,
        &name("system:node:a"),
        key_info,
        &write(constructed(3), &[&extensions()]),
    ]);

    // Only the check of a chain reads a certificate's signature.
    envelope(&body, &[0])
}

fn request() -> Vec<u8> {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any 32 bytes are a seed");
    let extension_request = sequence(&[
        &oid(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e]),
        &write(SET, &[&sequence(&[&alternative_names()])]),
    ]);
    let body = sequence(&[
        &integer(0),
        &name("ann"),
        &key_info(&alg_id::ED25519, key.public_key().as_ref()),
        &write(constructed(0), &[&extension_request]),
    ]);

    envelope(&body, key.sign(&body).as_ref())
}

fn envelope(body: &[u8], signature: &[u8]) -> Vec<u8> {
    sequence(&[body, &sequence(&[&alg_id::ED25519]), &bits(signature)])
}

fn key_info(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    sequence(&[&sequence(&[algorithm]), &bits(key)])
}

fn name(common_name: &str) -> Vec<u8> {
    let attribute = |kind: u8, tag: u8, value: &[u8]| {
        let pair = sequence(&[&oid(&[0x55, 4, kind]), &write(tag, &[value])]);
        write(SET, &[&pair])
    };
    sequence(&[
        // The country is a PrintableString, and the serial number a NumericString.
        &attribute(6, 0x13, b"NO"),
        &attribute(5, 0x12, b"1 2"),
        // The organizations are a TeletexString and a BMPString.
        &attribute(10, 0x14, b"caf\xe9"),
        &attribute(10, 0x1e, b"\0d\0e\0v"),
        &attribute(3, 0x0c, common_name.as_bytes()),
    ])
}

fn extensions() -> Vec<u8> {
    let policy = oid(&[0x2a, 3]);
    let any_policy = oid(&[0x55, 0x1d, 32, 0]);
    let policies = sequence(&[&sequence(&[&policy]), &sequence(&[&any_policy])]);
    let mappings = sequence(&[&sequence(&[&policy, &oid(&[0x2a, 4])])]);
    let policy_constraints = sequence(&[&tagged(0, &[1]), &tagged(1, &[1])]);

    let url = tagged(6, b"http://example.test/a");
    let full_name = write(constructed(0), &[&write(constructed(0), &[&url])]);
    let authority_info = sequence(&[
        &oid(&[0x2b, 6, 1, 5, 5, 7, 1, 1]),
        &write(OCTET_STRING, &[&sequence(&[&sequence(&[&policy, &url])])]),
    ]);

    sequence(&[
        &alternative_names(),
        &authority_info,
        &extension(14, &write(OCTET_STRING, &[b"id"])),
        &extension(15, &write(BIT_STRING, &[&[2, 0x84]])),
        &extension(19, &sequence(&[&write(BOOLEAN, &[&[0xff]]), &integer(1)])),
        &extension(30, &name_constraints()),
        &extension(31, &sequence(&[&sequence(&[&full_name])])),
        &extension(32, &policies),
        &extension(33, &mappings),
        &extension(35, &sequence(&[&tagged(0, b"id")])),
        &extension(36, &policy_constraints),
        &extension(37, &sequence(&[&oid(&[0x2b, 6, 1, 5, 5, 7, 3, 2])])),
        &extension(54, &integer(1)),
    ])
}

fn alternative_names() -> Vec<u8> {
    let names = sequence(&[
        &tagged(1, b"ann@example.test"),
        &tagged(2, b"*.example.test"),
        &tagged(6, b"spiffe://user@example.test:1/a%20b?c#d"),
        &tagged(7, &[192, 0, 2, 1]),
        &tagged(7, &[0xfd; 16]),
    ]);
    extension(17, &names)
}

fn name_constraints() -> Vec<u8> {
    let subtree = |form: u8, base: &[u8]| sequence(&[&tagged(form, base)]);
    let permitted = [
        subtree(1, b"ann@example.test"),
        subtree(2, b".example.test"),
        subtree(6, b"example.test"),
    ];
    let excluded = [
        subtree(2, b"a.other.test"),
        subtree(7, &[10, 0, 0, 0, 255, 0, 0, 0]),
    ];
    sequence(&[
        &write(constructed(0), &[&permitted.concat()]),
        &write(constructed(1), &[&excluded.concat()]),
    ])
}

/// The extension whose identifier is 2.5.29.`number`.
fn extension(number: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[&oid(&[0x55, 0x1d, number]), &write(OCTET_STRING, &[value])])
}

fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    write(SEQUENCE, parts)
}

fn tagged(number: u8, content: &[u8]) -> Vec<u8> {
    write(primitive(number), &[content])
}

fn oid(arcs: &[u8]) -> Vec<u8> {
    write(OID, &[arcs])
}

fn integer(value: u8) -> Vec<u8> {
    write(INTEGER, &[&[value]])
}

fn bits(bytes: &[u8]) -> Vec<u8> {
    write(BIT_STRING, &[&[0], bytes])
}
