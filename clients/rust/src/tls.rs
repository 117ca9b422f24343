//! The four TLS modes. A connection never falls back to a weaker mode.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;

use crate::error::TicketError;

/// How connections are secured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// No TLS. Use it only on loopback or a trusted network.
    #[default]
    Off,
    /// TLS 1.2 or 1.3. The certificate must match the dialled host and chain to a system root. `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR` override the roots.
    SystemRoots,
    /// Like `SystemRoots`, but trusts only the CA certificates in this PEM file.
    Ca(PathBuf),
    /// TLS without verification, for tests. Anyone on the network path can read traffic and take locks.
    InsecureSkipVerify,
}

pub(crate) struct Connector {
    pub(crate) connector: TlsConnector,
    /// Whether server certificates are verified.
    pub(crate) verified: bool,
}

fn unusable(detail: String) -> TicketError {
    TicketError::Io { detail: format!("tls: {detail}") }
}

impl Connector {
    /// Returns `None` if TLS is off, and `Io` if the roots cannot be loaded.
    pub(crate) fn new(mode: &TlsMode) -> Result<Option<Self>, TicketError> {
        let roots = match mode {
            TlsMode::Off => return Ok(None),
            TlsMode::SystemRoots => Some(system_roots()?),
            TlsMode::Ca(path) => Some(load_roots(path)?),
            TlsMode::InsecureSkipVerify => {
                log::warn!("TLS verification is off: anyone on the network path can read traffic and take locks");
                None
            }
        };
        let verified = roots.is_some();
        let provider = Arc::new(ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(error.to_string()))?;
        let config = match roots {
            Some(roots) => builder.with_root_certificates(roots).with_no_client_auth(),
            None => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(NoVerification(provider)))
                .with_no_client_auth(),
        };
        Ok(Some(Self { connector: TlsConnector::from(Arc::new(config)), verified }))
    }
}

/// The name that the server's certificate must match.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.to_owned()).map_err(|_| format!("'{host}' is not a valid TLS server name"))
}

fn system_roots() -> Result<RootCertStore, TicketError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let reasons: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
        let reasons = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join("; ")) };
        return Err(unusable(format!(
            "the system has no root certificates{reasons}; install them or use TlsMode::Ca"
        )));
    }
    Ok(roots)
}

fn load_roots(path: &PathBuf) -> Result<RootCertStore, TicketError> {
    let hint = || format!("cannot load the CA file '{}'", path.display());
    let certificates = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| unusable(format!("{}: {error}", hint())))?;
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| unusable(format!("{}: {error}", hint())))?;
    }
    if roots.is_empty() {
        return Err(unusable(format!("{}: it contains no PEM certificate", hint())));
    }
    Ok(roots)
}

/// Checks that the server has the key of its certificate, and nothing else.
#[derive(Debug)]
struct NoVerification(Arc<CryptoProvider>);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TicketErrorKind;

    #[test]
    fn an_unusable_ca_file_is_an_io_error_that_names_the_file() {
        for path in ["/nowhere/ca.crt", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")] {
            let error = Connector::new(&TlsMode::Ca(path.into())).err().expect("no roots");
            assert_eq!(error.kind(), TicketErrorKind::Io);
            assert!(error.to_string().contains(path), "{error}");
        }
    }

    #[test]
    fn off_and_insecure_modes_are_not_verified() {
        assert!(Connector::new(&TlsMode::Off).unwrap().is_none());
        assert!(!Connector::new(&TlsMode::InsecureSkipVerify).unwrap().unwrap().verified);
    }
}
