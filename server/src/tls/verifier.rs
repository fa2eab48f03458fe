//! Verifies the remote certificate in a TLS handshake.
//!
//! Both clients and servers check the chain, the revocation list and the allowed names
//! (`requirements.rs`). A client also checks that the certificate matches the host that it dialed.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::authorities::{Authorities, Purpose};
use super::requirements::Requirements;

/// The certificate verifier for both clients and servers.
#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Authorities,
    subjects: Vec<DistinguishedName>,
    requirements: Requirements,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Accepts certificates that `authorities` signed and that meet `requirements`.
    pub fn new(
        authorities: Authorities,
        requirements: Requirements,
        provider: &CryptoProvider,
    ) -> Verifier {
        let algorithms = provider.signature_verification_algorithms;
        Verifier { subjects: authorities.subjects(), authorities, requirements, algorithms }
    }
}

/// The methods that both verifier traits have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.verify((end, intermediates), Purpose::Client, now, &self.algorithms)?;
        self.requirements.check(end, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.authorities.verify((end, intermediates), Purpose::Server, now, &self.algorithms)?;
        verify_server_name(&ParsedCertificate::try_from(end)?, name)?;
        self.requirements.check(end, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}
