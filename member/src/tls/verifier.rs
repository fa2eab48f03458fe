//! Verifies the remote certificate in a TLS handshake, and that the other end holds its key.
//!
//! Both clients and servers check the chain (`chain.rs`), the revocation list and the allowed names
//! (`requirements.rs`). A client also checks that the certificate matches the host that it dialed.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;

use super::authorities::Authorities;
use super::aws_lc::Purpose;
use super::chain::{Chain, Rules, check_key_size};
use super::hostname;
use super::refusal::Refusal;
use super::requirements::Requirements;

/// The certificate verifier for both clients and servers.
#[derive(Debug)]
pub(super) struct Verifier {
    pub authorities: Authorities,
    pub requirements: Requirements,
    /// If set, a server's certificate must match this name instead of the dialed host.
    pub dialed_name: Option<ServerName<'static>>,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn verify(&self, chain: &Chain, purpose: Purpose, now: UnixTime) -> Result<(), Refusal> {
        let rules = Rules { purpose, now_s: now.as_secs() as i64, algorithms: self.algorithms };
        let trusted = self.authorities.current();
        let path = chain.verify(&trusted.0, &rules)?;
        self.requirements.check(chain)?;
        self.authorities.on_accepted(&path, rules.now_s);
        Ok(())
    }
}

/// Accepts any server certificate. It still verifies that the server holds the certificate's key.
#[derive(Debug)]
pub(super) struct AcceptAnyCertificate {
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// Checks a handshake's signature with the certificate's public key. rustls's functions that take
/// the certificate itself would refuse one of version 1.
fn verify_signature(
    certificate: &CertificateDer<'_>,
    is_valid: impl FnOnce(&SubjectPublicKeyInfoDer<'_>) -> bool,
) -> Result<HandshakeSignatureValid, Error> {
    let end = Chain::parse(certificate, &[])?.end;
    let refused = |reason: &str| Refusal::of(&end, CertificateError::BadSignature, reason);
    check_key_size(&end).map_err(|reason| refused(&reason))?;
    if !is_valid(&end.public_key[..].into()) {
        return Err(refused("the handshake is not signed with its key").into());
    }
    Ok(HandshakeSignatureValid::assertion())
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
            // In TLS 1.2 a scheme does not fix the curve, so it stands for several algorithms.
            let schemes = self.algorithms.mapping.iter().filter(|(it, _)| *it == signed.scheme);
            let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
            verify_signature(certificate, |key| {
                RawPublicKeyEntity::try_from(key).is_ok_and(|key| {
                    algorithms
                        .any(|it| key.verify_signature(*it, message, signed.signature()).is_ok())
                })
            })
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(certificate, |key| {
                verify_tls13_signature_with_raw_key(message, key, signed, &self.algorithms).is_ok()
            })
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.subjects()
    }

    fn verify_client_cert(
        &self,
        end: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(&Chain::parse(end, intermediates)?, Purpose::Client, now)?;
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
        let chain = Chain::parse(end, intermediates)?;
        self.verify(&chain, Purpose::Server, now)?;
        let host = self.dialed_name.as_ref().map_or(name.to_str(), ServerName::to_str);
        if !hostname::is_valid_for(&chain.end, &host) {
            let reason = format!("it is valid for {}, not {host}", hostname::listed(&chain.end));
            return Err(Refusal::of(&chain.end, CertificateError::NotValidForName, &reason).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}
