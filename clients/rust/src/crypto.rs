//! The cryptography for TLS: the application's own provider, or else *ring*.
//!
//! rustls deprecates `ring::default_provider()` because *ring* has no post-quantum key exchange, and offers aws-lc-rs
//! instead. This crate must not enable that feature: Cargo would enable it for the whole program, and with two provider
//! features, an application's own `ClientConfig::builder()` panics. So the application makes that choice.

use std::sync::Arc;

use rustls::SignatureScheme as Scheme;
use rustls::crypto::{
    CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, WebPkiSupportedAlgorithms, ring,
};
use rustls::sign::SigningKey;
use rustls_pki_types::PrivateKeyDer;
use webpki::ring as algorithm;

/// Never installs a default for the process, because the application may want to install its own later.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring_provider()))
}

fn ring_provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: ring::DEFAULT_CIPHER_SUITES.to_vec(),
        kx_groups: ring::ALL_KX_GROUPS.to_vec(),
        signature_verification_algorithms: SIGNATURES,
        secure_random: &Ring,
        key_provider: &Ring,
    }
}

/// TLS 1.3 uses only the first algorithm of a scheme. In TLS 1.2, an ECDSA scheme does not name the curve.
static SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: webpki::ALL_VERIFICATION_ALGS,
    mapping: &[
        (Scheme::ECDSA_NISTP384_SHA384, &[algorithm::ECDSA_P384_SHA384, algorithm::ECDSA_P256_SHA384]),
        (Scheme::ECDSA_NISTP256_SHA256, &[algorithm::ECDSA_P256_SHA256, algorithm::ECDSA_P384_SHA256]),
        (Scheme::ED25519, &[algorithm::ED25519]),
        (Scheme::RSA_PSS_SHA512, &[algorithm::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA384, &[algorithm::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA256, &[algorithm::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (Scheme::RSA_PKCS1_SHA512, &[algorithm::RSA_PKCS1_2048_8192_SHA512]),
        (Scheme::RSA_PKCS1_SHA384, &[algorithm::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA256, &[algorithm::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

#[derive(Debug)]
struct Ring;

impl SecureRandom for Ring {
    fn fill(&self, buffer: &mut [u8]) -> Result<(), GetRandomFailed> {
        getrandom::fill(buffer).map_err(|_| GetRandomFailed)
    }
}

impl KeyProvider for Ring {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        ring::sign::any_supported_type(&key)
    }
}

#[cfg(test)]
#[allow(deprecated, reason = "these are the calls that existing applications make")]
mod tests {
    use super::*;

    #[test]
    fn the_algorithms_are_those_of_the_ring_provider_in_rustls() {
        let (ours, theirs) = (ring_provider(), ring::default_provider());
        let negotiated = |provider: &CryptoProvider| {
            let signatures = provider.signature_verification_algorithms.mapping;
            format!("{:?}", (&provider.cipher_suites, &provider.kx_groups, signatures))
        };
        assert_eq!(negotiated(&ours), negotiated(&theirs));
        let for_certificates = format!("{:?}", ours.signature_verification_algorithms.all);
        for algorithm in theirs.signature_verification_algorithms.all {
            assert!(for_certificates.contains(&format!("{algorithm:?}")), "{algorithm:?} is missing");
        }
    }

    #[test]
    fn an_application_can_rely_on_the_implicit_provider_and_the_broker_shares_it() {
        let application = rustls::ClientConfig::builder();
        assert!(Arc::ptr_eq(application.crypto_provider(), &provider()));
    }
}
