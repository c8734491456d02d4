//! Certificates for the servers' HTTP API.
//!
//! They have an authority of their own, whose key only servers hold, and which signs no requests.
//! So no certificate of an edge chains to what clients trust, even for a client that ignores names.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::ca::{certify, key_params, leaf_params};
use super::{CertificateAuthority, IdentityError, Key, Lifetimes, SealingKey, Secret, is_due};

/// The authority that clients of the API trust.
pub struct ApiAuthority {
    key: Key,
    params: CertificateParams,
    pem: String,
}

impl ApiAuthority {
    /// The certificate follows from the key, except for its signature. Copies are interchangeable.
    pub fn new(key: Key) -> Result<ApiAuthority, IdentityError> {
        // Each key has its own name, so that clients can trust two during a rotation.
        let params = key_params(format!("Remora API CA {}", fingerprint(&key)), 0);
        let pem = params.self_signed(&key).map_err(failed)?.pem();
        Ok(ApiAuthority { key, params, pem })
    }

    fn derive(cluster: &CertificateAuthority) -> Result<ApiAuthority, IdentityError> {
        ApiAuthority::new(Secret::new(**cluster.cluster_key()).key("API authority")?)
    }

    /// Identifies the key, as the certificate's name does.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.key)
    }

    pub fn certificate_pem(&self) -> &str {
        &self.pem
    }

    /// Returns the key that encrypts the agents' authority in backups. The operator keeps this
    /// authority's key outside the cluster, so it outlasts the loss of all servers.
    pub fn backup_key(&self) -> Result<SealingKey, IdentityError> {
        SealingKey::derive(&self.key.private()?)
    }

    pub fn key_pem(&self) -> Result<Zeroizing<String>, IdentityError> {
        let pair = KeyPair::try_from(self.key.pkcs8()?.as_slice()).map_err(failed)?;
        Ok(Zeroizing::new(pair.serialize_pem()))
    }
}

type ClusterAuthority = Box<dyn Fn() -> Option<Arc<CertificateAuthority>> + Send + Sync>;

/// Issues one server's certificate. It is renewed in the first handshake after half its lifetime,
/// which needs neither a timer nor a quorum, and also holds after a jump of the clock.
pub struct ApiIssuer {
    names: Vec<SanType>,
    lifetimes: Lifetimes,
    authority: OnceLock<ApiAuthority>,
    is_derived: bool,
    cluster: OnceLock<ClusterAuthority>,
    /// The certificate, and when it was issued.
    current: Mutex<Option<(Arc<CertifiedKey>, SystemTime)>>,
}

impl ApiIssuer {
    /// `names` are host names and IP addresses. Without an authority, see [`Self::derive_from`].
    pub fn new(
        names: Vec<String>,
        lifetimes: Lifetimes,
        authority: Option<ApiAuthority>,
    ) -> Result<ApiIssuer, IdentityError> {
        Ok(ApiIssuer {
            names: CertificateParams::new(names).map_err(failed)?.subject_alt_names,
            lifetimes,
            is_derived: authority.is_none(),
            authority: authority.map(OnceLock::from).unwrap_or_default(),
            cluster: OnceLock::new(),
            current: Mutex::default(),
        })
    }

    /// Sets the source of the default authority. Listeners are bound before the cluster starts, and
    /// a new server gets the cluster's keys only when it joins. Until then, handshakes fail.
    pub fn derive_from(&self, cluster: ClusterAuthority) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Returns true if the authority is derived from the cluster's, and so would change with it.
    pub fn is_derived(&self) -> bool {
        self.is_derived
    }

    pub fn authority(&self) -> Result<&ApiAuthority, IdentityError> {
        if let Some(authority) = self.authority.get() {
            return Ok(authority);
        }
        let cluster = self.cluster.get().and_then(|source| source());
        let cluster =
            cluster.ok_or_else(|| failed("this server has not joined its cluster yet"))?;
        let derived = ApiAuthority::derive(&cluster)?;
        Ok(self.authority.get_or_init(|| derived))
    }

    fn certificate(&self, now: SystemTime) -> Result<Arc<CertifiedKey>, IdentityError> {
        let mut current = self.current.lock();
        if let Some((certificate, issued)) = &*current
            && !is_due(*issued, *issued + self.lifetimes.leaf, now, 0.0)
        {
            return Ok(certificate.clone());
        }
        let authority = self.authority()?;
        let key = Key::generate()?;
        let mut params = leaf_params(self.names.clone(), &self.lifetimes, now)?;
        params.distinguished_name.push(DnType::CommonName, "Remora server");
        let leaf = certify(&params, &key, &authority.params, &authority.key)?;
        let private = PrivatePkcs8KeyDer::from(key.pkcs8()?.to_vec());
        let certificate =
            CertifiedKey::from_der(vec![leaf.into()], private.into(), &default_provider());
        let certificate = Arc::new(certificate.map_err(failed)?);
        *current = Some((certificate.clone(), now));
        Ok(certificate)
    }
}

impl ResolvesServerCert for ApiIssuer {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certificate(SystemTime::now())
            .inspect_err(|error| tracing::debug!(%error, "http.tls.auto"))
            .ok()
    }
}

impl fmt::Debug for ApiIssuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiIssuer({:?})", self.names)
    }
}

fn fingerprint(key: &Key) -> String {
    format!("{:.16}", key.digest().to_string())
}

fn failed(error: impl fmt::Display) -> IdentityError {
    IdentityError::crypto("no API certificate can be issued", error)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_certificate_is_valid_whenever_it_is_presented() {
        let issuer = ApiIssuer::new(vec!["s1".to_owned()], Lifetimes::default(), None).unwrap();
        let start = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        assert!(issuer.certificate(start).is_err());
        let cluster = Arc::new(CertificateAuthority::generate(1, None).unwrap());
        issuer.derive_from(Box::new(move || Some(cluster.clone())));
        let mut previous = issuer.certificate(start).unwrap();
        for (hour, is_renewed) in [(35, false), (36, true), (37, false), (9000, true), (1, true)] {
            let now = start + Duration::from_secs(hour * 3600);
            let certificate = issuer.certificate(now).unwrap();
            assert_eq!(certificate.cert != previous.cert, is_renewed, "{hour}");
            let (begins, ends) = remora_tls::validity(&certificate.cert[0]).unwrap();
            assert!(begins < now && now < ends, "{hour}");
            previous = certificate;
        }
    }
}
