//! The cryptography of all TLS connections.

use std::sync::{Arc, LazyLock};

use aws_lc_rs::agreement::{ECDH_P521, PrivateKey, PublicKey, UnparsedPublicKey, agree};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// rustls' defaults for AWS-LC, and key exchange on P-521.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = default_provider();
        provider.kx_groups.push(&Secp521r1);
        Arc::new(provider)
    });

    PROVIDER.clone()
}

/// In TLS 1.2, OpenSSL presents a certificate on P-521 only to clients that list this group (RFC
/// 8422, section 5.3).
#[derive(Debug)]
struct Secp521r1;

struct Exchange {
    private: PrivateKey,
    public: PublicKey,
}

impl SupportedKxGroup for Secp521r1 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = PrivateKey::generate(&ECDH_P521).or(Err(Error::FailedToGetRandomBytes))?;
        let public = private
            .compute_public_key()
            .or(Err(Error::FailedToGetRandomBytes))?;

        Ok(Box::new(Exchange { private, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        agree(
            &self.private,
            UnparsedPublicKey::new(&ECDH_P521, peer),
            PeerMisbehaved::InvalidKeyShare.into(),
            |secret| Ok(secret.into()),
        )
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
