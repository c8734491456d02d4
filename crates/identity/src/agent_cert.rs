//! An agent's certificate: key, request, chain, renewal time.

use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DistinguishedName};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

use remora_tls::validity;

use super::IdentityError;
use super::key::{Key, digest_of};

/// A key and its certificate chain.
#[derive(Debug)]
pub struct AgentCertificate {
    key: Key,
    chain: Vec<Vec<u8>>,
    begins: SystemTime,
    ends: SystemTime,
}

impl AgentCertificate {
    /// Combines a key with `chain` (DER, the certificate of `key` first).
    pub fn new(key: Key, chain: Vec<Vec<u8>>) -> Result<AgentCertificate, IdentityError> {
        let wrong = |why: String| IdentityError::Crypto(format!("this agent's certificate: {why}"));
        let first = chain.first().ok_or_else(|| wrong("there is none".to_owned()))?;
        let der = CertificateDer::from(first.as_slice());
        let cert = EndEntityCert::try_from(&der).map_err(|error| wrong(error.to_string()))?;
        if digest_of(&cert.subject_public_key_info()) != key.digest() {
            return Err(wrong("it belongs to another key".to_owned()));
        }
        let (begins, ends) = validity(first).ok_or_else(|| wrong("it has no dates".to_owned()))?;
        Ok(AgentCertificate { key, chain, begins, ends })
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the chain in DER, the leaf first.
    pub fn chain(&self) -> &[Vec<u8>] {
        &self.chain
    }

    pub fn begins(&self) -> SystemTime {
        self.begins
    }

    pub fn ends(&self) -> SystemTime {
        self.ends
    }
}

impl Key {
    /// Returns a certificate request for this key: PKCS#10 in DER, without any attributes.
    pub fn request(&self) -> Result<Vec<u8>, IdentityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let request = params
            .serialize_request(self)
            .map_err(|error| IdentityError::crypto("no certificate request", error))?;
        Ok(request.der().to_vec())
    }
}

/// Returns true if a certificate with these dates is due for renewal. That is after 50 to 80 % of
/// its lifetime, depending on `jitter` in [0, 1). A certificate that is not valid yet is due as
/// well: the clock was set back since it was issued, and no peer accepts it.
pub fn is_due(begins: SystemTime, ends: SystemTime, now: SystemTime, jitter: f64) -> bool {
    now < begins || now >= renew_at(begins, ends, jitter)
}

fn renew_at(begins: SystemTime, ends: SystemTime, jitter: f64) -> SystemTime {
    let lifetime = ends.duration_since(begins).unwrap_or(Duration::ZERO);
    begins + lifetime.mul_f64(0.5 + 0.3 * jitter.clamp(0.0, 1.0))
}
