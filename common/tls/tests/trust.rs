//! Which chains, names and peers are accepted, and why the others are refused.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use kontiki_tls::verifier::{ClientAuth, Trust as _, of_clients, of_servers};
use kontiki_tls::{Purpose, Roots, key_pair, provider};
use rcgen::BasicConstraints::{Constrained, Unconstrained};
use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth as ForClients, ServerAuth as ForServers};
use rcgen::{
    CertificateParams, CustomExtension, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio_rustls::TlsAcceptor;

/// A time in 2030.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_900_000_000));
const HOST: &str = "a.example";

/// Places in a chain.
const LEAF: usize = 0;
const INTERMEDIATE: usize = 1;
const ROOT: usize = 2;

type Change = fn(&mut CertificateParams);

struct Chain {
    certificates: [CertificateDer<'static>; 3],
    leaf_key: KeyPair,
}

impl Chain {
    /// All chains have the same subjects, but their own keys.
    fn valid() -> Self {
        Self::changed(LEAF, |_| {})
    }

    fn changed(place: usize, change: impl FnOnce(&mut CertificateParams)) -> Self {
        Self::of(|params| change(&mut params[place]))
    }

    fn of(change: impl FnOnce(&mut [CertificateParams; 3])) -> Self {
        let names = [HOST, "*.pods.example", "192.0.2.1"].map(str::to_owned);
        let leaf = CertificateParams::new(names).unwrap();
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(Unconstrained);

        let mut params = [leaf, authority.clone(), authority];
        for (params, name) in params.iter_mut().zip(["leaf", "intermediate", "root"]) {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        change(&mut params);

        let keys = [(); 3].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let certificates = [LEAF, INTERMEDIATE, ROOT].map(|own| {
            let parent = ROOT.min(own + 1);
            let issuer = Issuer::from_params(&params[parent], &keys[parent]);
            params[own].signed_by(&keys[own], &issuer).unwrap().into()
        });
        let [leaf_key, ..] = keys;
        Self {
            certificates,
            leaf_key,
        }
    }

    fn trusting(&self, place: usize) -> Roots {
        Roots::new([self.certificates[place].clone()]).unwrap()
    }

    /// The chain includes its root, as some peers send it.
    fn verify(&self, roots: &Roots, purpose: Purpose) -> Result<(), rustls::Error> {
        let [leaf, issuers @ ..] = &self.certificates;
        roots.verify(leaf, issuers, purpose, NOW)
    }

    fn private_key(&self) -> PrivateKeyDer<'static> {
        self.leaf_key.serialize_der().try_into().unwrap()
    }

    fn identity(&self) -> Arc<CertifiedKey> {
        key_pair(self.certificates.to_vec(), self.private_key()).unwrap()
    }
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, impl Debug>, reason: &str) {
    let error = format!("{:?}", result.expect_err(reason));
    assert!(error.contains(reason), "{error} lacks {reason:?}");
}

fn verify_changed(place: usize, change: Change) -> Result<(), rustls::Error> {
    let chain = Chain::changed(place, change);
    chain.verify(&chain.trusting(ROOT), Purpose::Server)
}

fn add_unknown_extension(params: &mut CertificateParams, is_critical: bool) {
    let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

fn constrain(params: &mut CertificateParams, permitted: &str, excluded: &str) {
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(permitted.to_owned())],
        excluded_subtrees: vec![GeneralSubtree::DnsName(excluded.to_owned())],
    });
}

#[test]
fn a_chain_must_lead_to_a_trusted_key() {
    let chain = Chain::valid();
    let verify = |roots| chain.verify(&roots, Purpose::Server);
    for place in [LEAF, INTERMEDIATE, ROOT] {
        assert_eq!(verify(chain.trusting(place)), Ok(()), "{place}");
    }

    assert_refused(verify(Roots::default()), "UnknownIssuer");
    assert_refused(verify(Chain::valid().trusting(LEAF)), "UnknownIssuer");
    assert_refused(verify(Chain::valid().trusting(ROOT)), "BadSignature");
}

#[test]
fn a_root_is_found_behind_another_of_its_name() {
    let chains = [Chain::valid(), Chain::valid()];
    let roots = Roots::new(chains.iter().map(|it| it.certificates[ROOT].clone())).unwrap();
    assert_eq!(chains[1].verify(&roots, Purpose::Server), Ok(()));
}

#[test]
fn no_certificate_of_a_chain_may_be_out_of_date_or_misunderstood() {
    let faults: [(Change, &str); 3] = [
        (|it| it.not_after = date_time_ymd(2029, 1, 1), "Expired"),
        (
            |it| it.not_before = date_time_ymd(2031, 1, 1),
            "NotValidYet",
        ),
        (|it| add_unknown_extension(it, true), "critical extension"),
    ];
    for place in [LEAF, INTERMEDIATE, ROOT] {
        verify_changed(place, |it| add_unknown_extension(it, false)).unwrap();
        for (fault, reason) in faults {
            assert_refused(verify_changed(place, fault), reason);
        }
    }
}

#[test]
fn each_certificate_of_a_chain_limits_its_purpose() {
    for (purpose, right, wrong) in [
        (Purpose::Server, ForServers, ForClients),
        (Purpose::Client, ForClients, ForServers),
    ] {
        for place in [LEAF, INTERMEDIATE, ROOT] {
            let verify = |usage| {
                let chain = Chain::changed(place, |it| it.extended_key_usages = vec![usage]);
                chain.verify(&chain.trusting(ROOT), purpose)
            };
            verify(Any).unwrap();
            verify(right.clone()).unwrap();
            assert_refused(verify(wrong.clone()), "InvalidPurpose");
        }
    }
}

#[test]
fn an_issuer_is_an_authority_for_the_names_below_it() {
    let faults: [(Change, &str); 5] = [
        (|it| it.is_ca = IsCa::NoCa, "CA:TRUE"),
        (|it| it.is_ca = IsCa::ExplicitNoCa, "CA:TRUE"),
        (
            |it| it.key_usages = vec![KeyUsagePurpose::CrlSign],
            "keyCertSign",
        ),
        (|it| constrain(it, "ample", "test"), "name constraints"),
        (|it| constrain(it, "example", HOST), "name constraints"),
    ];
    for place in [INTERMEDIATE, ROOT] {
        verify_changed(place, |it| constrain(it, "example", "b.example")).unwrap();
        for (fault, reason) in faults {
            assert_refused(verify_changed(place, fault), reason);
        }
    }
}

#[test]
fn a_mapped_address_is_read_but_does_not_evade_a_constraint() {
    let verify = |excluded: Option<&str>| {
        let chain = Chain::of(|params| {
            let mapped = SanType::IpAddress("::ffff:198.51.100.1".parse().unwrap());
            params[LEAF].subject_alt_names.push(mapped);
            params[ROOT].name_constraints = excluded.map(|network| NameConstraints {
                permitted_subtrees: Vec::new(),
                excluded_subtrees: vec![GeneralSubtree::IpAddress(network.parse().unwrap())],
            });
        });
        chain.verify(&chain.trusting(ROOT), Purpose::Server)
    };

    verify(None).unwrap();
    assert_refused(verify(Some("198.51.100.0/24")), "name constraints");
}

#[test]
fn a_path_length_counts_only_intermediates() {
    let none_below: Change = |it| it.is_ca = IsCa::Ca(Constrained(0));
    verify_changed(INTERMEDIATE, none_below).unwrap();
    assert_refused(verify_changed(ROOT, none_below), "path length");
}

#[test]
fn a_server_has_only_its_alternative_names() {
    let chain = Chain::valid();
    let roots = chain.trusting(ROOT);
    let [leaf, issuers @ ..] = &chain.certificates;
    let check = |name: &str| roots.check(leaf, issuers, &name.try_into().unwrap(), NOW);

    for name in [HOST, "A.Example.", "x.pods.example", "192.0.2.1"] {
        assert_eq!(check(name), Ok(()), "{name}");
    }
    for name in ["leaf", "pods.example", "x.y.pods.example", "192.0.2.2"] {
        assert_refused(check(name), "NotValidForName");
    }
}

#[test]
fn a_key_pair_needs_the_certificate_of_its_key() {
    let chain = Chain::valid();
    let load = |certificates| key_pair(certificates, chain.private_key());
    let truncated = chain.certificates[LEAF][..100].to_vec();

    assert_refused(load(Vec::new()), "NoCertificate");
    assert_refused(load(vec![truncated.into()]), "x509: malformed");
    assert_refused(load(Chain::valid().certificates.to_vec()), "Mismatch");
}

/// Both sides trust the root of `trusted`. Returns the error of the side that refuses.
async fn handshake(
    trusted: &Chain,
    version: &'static SupportedProtocolVersion,
    server: &Arc<CertifiedKey>,
    client: Option<&Arc<CertifiedKey>>,
    auth: ClientAuth,
) -> std::io::Result<()> {
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(of_clients(trusted.trusting(ROOT), auth))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server.clone())));
    let client = kontiki_tls::client(of_servers(trusted.trusting(ROOT)), client.cloned());

    let (near, far) = tokio::io::duplex(1 << 16);
    let accepting = TlsAcceptor::from(Arc::new(server)).accept(far);
    tokio::try_join!(accepting, kontiki_tls::connect(client.into(), HOST, near)).map(drop)
}

#[tokio::test]
async fn each_side_of_a_handshake_must_hold_the_key_of_a_trusted_certificate() {
    let chain = Chain::valid();
    let own = chain.identity();
    let stranger = Chain::valid().identity();
    let thief = Arc::new(CertifiedKey::new(own.cert.clone(), stranger.key.clone()));

    for version in [&TLS12, &TLS13] {
        let shake =
            |server, client| handshake(&chain, version, server, client, ClientAuth::Optional);
        shake(&own, Some(&own)).await.unwrap();
        for other in [&stranger, &thief] {
            assert_refused(shake(other, Some(&own)).await, "BadSignature");
            assert_refused(shake(&own, Some(other)).await, "BadSignature");
        }
    }
}

#[tokio::test]
async fn a_client_needs_a_certificate_only_where_one_is_required() {
    let chain = Chain::valid();
    let own = chain.identity();
    let shake = |auth| handshake(&chain, &TLS13, &own, None, auth);

    shake(ClientAuth::Optional).await.unwrap();
    assert_refused(shake(ClientAuth::Required).await, "NoCertificatesPresented");
}
