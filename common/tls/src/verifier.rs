//! Builds the verifiers of rustls from rules about certificates.
//!
//! Every such verifier must also check the signatures of the handshake, which prove that the peer
//! holds its certificate's key. This is the one place that does.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};

use crate::provider;
use crate::x509::Certificate;

/// Decides which certificates a client accepts.
pub trait Trust: Debug + Send + Sync + 'static {
    /// # Errors
    /// Why the chain does not identify the server `name`.
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error>;
}

/// Decides which certificates a server accepts.
pub trait ClientTrust: Debug + Send + Sync + 'static {
    /// # Errors
    /// Why the chain is refused.
    fn check_client(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error>;

    /// The names by which clients choose their certificate.
    fn issuers(&self) -> Vec<DistinguishedName>;
}

/// Whether a server admits clients without a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Optional,
    Required,
}

pub fn of_servers(trust: impl Trust) -> Arc<dyn ServerCertVerifier> {
    verifier(trust, provider().signature_verification_algorithms)
}

/// Works like [`of_servers`], with other algorithms for the handshake.
pub fn verifier(
    trust: impl Trust,
    algorithms: WebPkiSupportedAlgorithms,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(OfServers { trust, algorithms })
}

pub fn of_clients(trust: impl ClientTrust, auth: ClientAuth) -> Arc<dyn ClientCertVerifier> {
    Arc::new(OfClients {
        issuers: trust.issuers(),
        trust,
        auth,
        algorithms: provider().signature_verification_algorithms,
    })
}

#[derive(Debug)]
struct OfServers<T> {
    trust: T,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct OfClients<T> {
    trust: T,
    auth: ClientAuth,
    issuers: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

// rustls would have webpki parse the certificate, which refuses much that Go accepts. Where our
// parser fails instead, only a client that accepts any certificate has got this far.

fn check_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Ok(leaf) = Certificate::parse(certificate) else {
        return verify_tls12_signature(message, certificate, signed, algorithms);
    };

    // In this version, a scheme does not name the curve.
    let mut schemes = algorithms.mapping.iter();
    let (_, candidates) = schemes
        .find(|(scheme, _)| *scheme == signed.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;

    leaf.check_signature(candidates, message, signed.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

fn check_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Ok(leaf) = Certificate::parse(certificate) else {
        return verify_tls13_signature(message, certificate, signed, algorithms);
    };
    verify_tls13_signature_with_raw_key(message, &leaf.key_info().into(), signed, algorithms)
}

/// The methods that both traits of rustls have.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_tls12(message, certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_tls13(message, certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl<T: Trust> ServerCertVerifier for OfServers<T> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.check(end_entity, intermediates, name, now)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}

impl<T: ClientTrust> ClientCertVerifier for OfClients<T> {
    fn client_auth_mandatory(&self) -> bool {
        self.auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check_client(end_entity, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}
