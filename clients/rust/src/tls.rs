//! The four TLS modes. A connection never falls back to a weaker mode.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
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
    /// Like `SystemRoots`, but trusts only the CA certificates in this PEM file. The broker reads the file again
    /// for each connection, so a CA rotation needs no restart.
    Ca(PathBuf),
    /// TLS without verification, for tests. Anyone on the network path can read traffic and take locks.
    InsecureSkipVerify,
}

/// A broker's TLS setting. Programs match on `TlsMode` exhaustively, so it cannot gain a variant.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Tls {
    Mode(TlsMode),
    /// Like `TlsMode::Ca`, with the file's content.
    CaPem(Vec<u8>),
}

impl Tls {
    pub(crate) fn verifies(&self) -> bool {
        !matches!(self, Self::Mode(TlsMode::Off | TlsMode::InsecureSkipVerify))
    }
}

impl Default for Tls {
    fn default() -> Self {
        Self::Mode(TlsMode::Off)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mode(mode) => mode.fmt(formatter),
            // The text may also contain a private key.
            Self::CaPem(_) => formatter.write_str("CaPem(..)"),
        }
    }
}

pub(crate) struct Connector {
    /// Whether server certificates are verified.
    pub(crate) verified: bool,
    /// Absolute, so that a change of the working directory does not matter.
    ca_file: Option<PathBuf>,
    current: Mutex<Current>,
}

struct Current {
    connector: TlsConnector,
    /// The CA file at the latest read, or why it was unreadable.
    pem: Result<Vec<u8>, String>,
}

fn unusable(detail: String) -> TicketError {
    let detail = crate::arguments::without_secrets(&detail);
    TicketError::Io { detail: format!("tls: {detail}") }
}

impl Connector {
    /// Returns `None` if TLS is off, and `Io` if the roots cannot be loaded.
    pub(crate) fn new(tls: &Tls) -> Result<Option<Self>, TicketError> {
        let (mut ca_file, mut pem) = (None, Ok(Vec::new()));
        let roots = match tls {
            Tls::Mode(TlsMode::Off) => return Ok(None),
            Tls::Mode(TlsMode::SystemRoots) => Some(system_roots()?),
            Tls::CaPem(pem) => {
                Some(parse_roots(pem).map_err(|error| unusable(format!("cannot load `ca_pem`: {error}")))?)
            }
            Tls::Mode(TlsMode::Ca(path)) => {
                ca_file = std::path::absolute(path).ok();
                pem = read(path);
                Some(file_roots(path, &pem)?)
            }
            Tls::Mode(TlsMode::InsecureSkipVerify) => {
                log!(Warn, "TLS verification is off: anyone on the network path can read traffic and take locks");
                None
            }
        };
        let verified = roots.is_some();
        Ok(Some(Self { verified, ca_file, current: Mutex::new(Current { connector: build(roots)?, pem }) }))
    }

    /// The connector for one connection attempt. With `reread`, it trusts what the CA file contains now.
    ///
    /// An unusable file keeps the previous roots, because a copy may be in progress.
    pub(crate) fn current(&self, reread: bool) -> TlsConnector {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        // Reading a pipe again could block for ever.
        if let Some(path) = self.ca_file.as_ref().filter(|path| reread && (path.is_file() || !path.exists())) {
            let pem = read(path);
            if pem != current.pem {
                // A new configuration also forgets the TLS sessions that the old roots verified.
                match file_roots(path, &pem).and_then(|roots| build(Some(roots))) {
                    Ok(connector) => {
                        log!(Info, "loaded the changed CA file '{}'", path.display());
                        current.connector = connector;
                    }
                    Err(error) => log!(Warn, "{error}; the previous CA certificates stay in use"),
                }
                current.pem = pem;
            }
        }
        current.connector.clone()
    }
}

/// Without roots, the connector verifies nothing.
fn build(roots: Option<RootCertStore>) -> Result<TlsConnector, TicketError> {
    let provider = crate::crypto::provider();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(error.to_string()))?;
    let builder = match roots {
        Some(roots) => builder.with_root_certificates(roots),
        None => builder.dangerous().with_custom_certificate_verifier(Arc::new(NoVerification(provider))),
    };
    Ok(TlsConnector::from(Arc::new(builder.with_no_client_auth())))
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

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| error.to_string())
}

fn file_roots(path: &Path, pem: &Result<Vec<u8>, String>) -> Result<RootCertStore, TicketError> {
    let roots = pem.as_deref().map_err(String::clone).and_then(parse_roots);
    roots.map_err(|error| unusable(format!("cannot load the CA file '{}': {error}", path.display())))
}

fn parse_roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    // Windows editors add a byte order mark.
    for certificate in CertificateDer::pem_slice_iter(pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem)) {
        roots.add(certificate.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
    }
    if roots.is_empty() {
        return Err("it contains no PEM certificate; use the cluster's ca.pem".to_owned());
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
            let error = Connector::new(&Tls::Mode(TlsMode::Ca(path.into()))).err().expect("no roots");
            assert_eq!(error.kind(), TicketErrorKind::Io);
            assert!(error.to_string().contains(path), "{error}");
        }
    }

    #[test]
    fn off_and_insecure_modes_are_not_verified() {
        assert!(Connector::new(&Tls::default()).unwrap().is_none());
        assert!(!Connector::new(&Tls::Mode(TlsMode::InsecureSkipVerify)).unwrap().unwrap().verified);
    }
}
