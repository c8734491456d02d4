//! The cluster's certificate authority.

mod rotation;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, SanType, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateSigningRequestDer;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use remora_model::{Digest, NodeId, Role, limits};

use super::cluster_keys::ClusterKeys;
use super::join_token::JoinToken;
use super::key::{Key, digest_of, random};
use super::spiffe::Holder;
use super::succession::ROOT_NAME;
use super::{IdentityError, Lifetimes, verify_chain};
use rotation::Predecessors;

/// The first byte of a bundle.
const VERSION: u8 = 1;
/// That of an authority that has been rotated. Its [`Predecessors`] follow the [`Bundle`].
const ROTATED_VERSION: u8 = 2;
const CHECKSUM: usize = 32;
/// The certificates above the leaves are valid from this year on.
const FIRST_YEAR: i32 = 2000;

/// The bootstrap key and its certificate. Before there is a cluster, it certifies the candidates
/// for bootstrapping one.
pub struct BootstrapAuthority {
    key: Key,
    cert: Vec<u8>,
}

impl BootstrapAuthority {
    /// Returns `None` if the token was not created offline, or is not for servers.
    pub fn of(token: &JoinToken) -> Result<Option<BootstrapAuthority>, IdentityError> {
        let Some(key) = token.bootstrap_key()? else { return Ok(None) };
        let cert = certify(&bootstrap_params(), &key, &bootstrap_params(), &key)?;
        Ok(Some(BootstrapAuthority { key, cert }))
    }

    /// Issues a candidate's certificate for `key`, which names a server of no cluster with id 0.
    /// Returns the chain.
    pub fn candidate(
        &self,
        key: &Key,
        lifetimes: &Lifetimes,
        now: SystemTime,
    ) -> Result<Vec<Vec<u8>>, IdentityError> {
        let holder = Holder { cluster: 0, role: Role::Server, node: NodeId(0) };
        let params = agent_params(&holder, lifetimes, now)?;
        let leaf = certify(&params, key, &bootstrap_params(), &self.key)?;
        Ok(vec![leaf, self.cert.clone()])
    }
}

/// The keys with which a server issues certificates. They never enter the log or a snapshot, and a
/// backup only encrypted.
pub struct CertificateAuthority {
    cluster: u128,
    root: Key,
    root_cert: Vec<u8>,
    signing: Key,
    signing_cert: Vec<u8>,
    bootstrap: Option<BootstrapCertificates>,
    cluster_key: Zeroizing<[u8; 32]>,
    predecessors: Predecessors,
    /// Derived from the cluster key and those of the predecessors.
    keys: Arc<ClusterKeys>,
}

/// Certificates that are sent in addition while the bootstrap key is valid.
#[derive(Clone)]
struct BootstrapCertificates {
    /// The first root's certificate, signed by the bootstrap key.
    cross: Vec<u8>,
    cert: Vec<u8>,
}

impl CertificateAuthority {
    /// Creates the authority of a new cluster. `bootstrap` certifies it for agents that know only
    /// an offline token.
    pub fn generate(
        cluster: u128,
        bootstrap: Option<&BootstrapAuthority>,
    ) -> Result<CertificateAuthority, IdentityError> {
        let (root, signing) = (Key::generate()?, Key::generate()?);
        let (above, below) = (root_params(cluster), signing_params(cluster));
        let certificates = match bootstrap {
            Some(BootstrapAuthority { key, cert }) => {
                let cross = certify(&above, &root, &bootstrap_params(), key)?;
                Some(BootstrapCertificates { cross, cert: cert.clone() })
            }
            None => None,
        };
        let mut cluster_key = Zeroizing::new([0; 32]);
        random(cluster_key.as_mut_slice())?;
        Ok(CertificateAuthority {
            cluster,
            root_cert: certify(&above, &root, &above, &root)?,
            signing_cert: certify(&below, &signing, &above, &root)?,
            root,
            signing,
            bootstrap: certificates,
            keys: Predecessors::default().keys_with(&cluster_key)?,
            cluster_key,
            predecessors: Predecessors::default(),
        })
    }

    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Returns the digest of the root key. Outside a rotation, members pin it, and new join tokens
    /// contain it.
    pub fn root(&self) -> Digest {
        self.root.digest()
    }

    /// Returns the secret from which servers derive further keys.
    pub(super) fn cluster_key(&self) -> &Zeroizing<[u8; 32]> {
        &self.cluster_key
    }

    pub fn cluster_keys(&self) -> Arc<ClusterKeys> {
        self.keys.clone()
    }

    pub fn try_clone(&self) -> Result<CertificateAuthority, IdentityError> {
        CertificateAuthority::from_bundle(&self.to_bundle()?)
    }

    /// Returns true if chains include the bootstrap key, for agents that know only an offline
    /// token.
    pub fn includes_bootstrap_key(&self) -> bool {
        self.bootstrap.is_some()
    }

    /// Removes the bootstrap key from all chains that are issued from now on. Its token was
    /// retired.
    pub fn retire_bootstrap_key(&mut self) {
        self.bootstrap = None;
    }

    /// Returns the certificates above every leaf: signing key, root, former roots and, while it is
    /// valid, the bootstrap key.
    fn above(&self) -> Vec<Vec<u8>> {
        let mut chain = vec![self.signing_cert.clone(), self.root_cert.clone()];
        chain.extend(self.predecessors.links.iter().cloned());
        if let Some(BootstrapCertificates { cross, cert }) = &self.bootstrap {
            chain.extend([cross.clone(), cert.clone()]);
        }
        chain
    }

    /// Issues a certificate for the key in `request` (PKCS#10, DER). Everything else in the request
    /// is ignored. Returns the whole chain, the leaf first.
    pub fn issue(
        &self,
        request: &[u8],
        role: Role,
        node: NodeId,
        lifetimes: &Lifetimes,
        now: SystemTime,
    ) -> Result<Vec<Vec<u8>>, IdentityError> {
        let key = requested_key(request)?;
        let holder = Holder { cluster: self.cluster, role, node };
        let params = agent_params(&holder, lifetimes, now)?;
        let mut chain = vec![certify(&params, &key, &signing_params(self.cluster), &self.signing)?];
        chain.extend(self.above());
        Ok(chain)
    }

    /// Encodes the authority for the server's own disk, or for a new server inside TLS.
    pub fn to_bundle(&self) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
        let failed = |error| IdentityError::crypto("the authority cannot be written", error);
        let (root_key, signing_key) = (self.root.pkcs8()?, self.signing.pkcs8()?);
        let bundle = Bundle {
            cluster: self.cluster,
            root_key: &root_key,
            root_cert: &self.root_cert,
            signing_key: &signing_key,
            signing_cert: &self.signing_cert,
            bootstrap: self.bootstrap.as_ref().map(|f| (f.cross.as_slice(), f.cert.as_slice())),
            cluster_key: *self.cluster_key,
        };
        // The buffer never grows, so no copy of the keys is left in memory.
        let mut bytes = Zeroizing::new(vec![0; limits::AUTHORITY]);
        // An authority that was never rotated stays readable after a downgrade.
        let written = if self.predecessors.links.is_empty() {
            postcard::to_slice(&(VERSION, bundle), &mut bytes)
        } else {
            postcard::to_slice(&(ROTATED_VERSION, bundle, &self.predecessors), &mut bytes)
        };
        let len = written.map_err(failed)?.len();
        bytes.truncate(len);
        let checksum = digest_of(&bytes).0;
        bytes.extend_from_slice(&checksum);
        Ok(bytes)
    }

    /// Decodes a bundle, and checks that its parts belong together.
    pub fn from_bundle(bytes: &[u8]) -> Result<CertificateAuthority, IdentityError> {
        let damaged = |why: &str| IdentityError::Crypto(format!("the authority bundle {why}"));
        let at = bytes.len().saturating_sub(CHECKSUM);
        let (content, checksum) = bytes.split_at(at);
        let (version, body) = content.split_first().ok_or_else(|| damaged("is cut short"))?;
        if ![VERSION, ROTATED_VERSION].contains(version) {
            return Err(damaged(&format!("has version {version}, unknown to this release")));
        }
        if digest_of(content).0 != checksum {
            return Err(damaged("is damaged"));
        }
        let decoded = match *version {
            VERSION => postcard::from_bytes(body).map(|bundle| (bundle, Predecessors::default())),
            _ => postcard::from_bytes(body),
        };
        let (bundle, predecessors): (Bundle<'_>, Predecessors) =
            decoded.map_err(|error| damaged(&error.to_string()))?;
        let authority = CertificateAuthority {
            cluster: bundle.cluster,
            root: Key::from_pkcs8(bundle.root_key)?,
            root_cert: bundle.root_cert.to_vec(),
            signing: Key::from_pkcs8(bundle.signing_key)?,
            signing_cert: bundle.signing_cert.to_vec(),
            bootstrap: bundle.bootstrap.map(|(cross, cert)| BootstrapCertificates {
                cross: cross.to_vec(),
                cert: cert.to_vec(),
            }),
            cluster_key: Zeroizing::new(bundle.cluster_key),
            keys: predecessors.keys_with(&bundle.cluster_key)?,
            predecessors,
        };
        authority.self_test().map_err(|why| damaged(&format!("is inconsistent: {why}")))?;
        Ok(authority)
    }

    /// Checks that the certificates which this authority issues lead up to the root that it trusts.
    fn self_test(&self) -> Result<(), Box<dyn std::error::Error>> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let lifetimes = Lifetimes::default();
        let request = self.signing.request()?;
        let chain = self.issue(&request, Role::Server, NodeId(1), &lifetimes, now)?;
        let chain: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        verify_chain(&chain, &self.trust(), now, Duration::ZERO)?;
        Ok(())
    }
}

impl std::fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CertificateAuthority({:032x}, root {})", self.cluster, self.root())
    }
}

#[derive(Serialize, Deserialize)]
struct Bundle<'a> {
    cluster: u128,
    root_key: &'a [u8],
    root_cert: &'a [u8],
    signing_key: &'a [u8],
    signing_cert: &'a [u8],
    #[serde(borrow)]
    bootstrap: Option<(&'a [u8], &'a [u8])>,
    cluster_key: [u8; 32],
}

/// Returns the public key of a certificate request, as an X.509 SubjectPublicKeyInfo. The request
/// must be signed by that key.
pub fn requested_spki(request: &[u8]) -> Result<Vec<u8>, IdentityError> {
    requested_key(request).map(|key| key.subject_public_key_info())
}

fn requested_key(request: &[u8]) -> Result<rcgen::PublicKey, IdentityError> {
    let refused = IdentityError::Request;
    if request.len() > limits::CERTIFICATE {
        return Err(refused(format!("it has {} bytes", request.len())));
    }
    let der = CertificateSigningRequestDer::from(request);
    let params = CertificateSigningRequestParams::from_der(&der)
        .map_err(|error| refused(error.to_string()))?;
    let key = params.public_key;
    // An uncompressed point begins with 4.
    let is_p256 = PublicKeyData::algorithm(&key) == &PKCS_ECDSA_P256_SHA256
        && key.der_bytes().len() == 65
        && key.der_bytes().first() == Some(&4);
    if is_p256 { Ok(key) } else { Err(refused("its key is not on P-256".to_owned())) }
}

fn not_issued(why: impl std::fmt::Display) -> IdentityError {
    IdentityError::crypto("no certificate can be issued", why)
}

pub(super) fn certify(
    params: &CertificateParams,
    key: &impl PublicKeyData,
    issuer: &CertificateParams,
    issuer_key: &Key,
) -> Result<Vec<u8>, IdentityError> {
    let issued =
        params.signed_by(key, &Issuer::from_params(issuer, issuer_key)).map_err(not_issued)?;
    Ok(issued.der().to_vec())
}

/// Returns the parameters of a certificate above the leaves. Its dates do not matter, because
/// trusted keys are pinned. So it is valid from 2000 to the last date of X.509 (RFC 5280, 4.1.2.5),
/// and a cluster that was bootstrapped with a wrong clock keeps working.
pub(super) fn key_params(name: String, path_len: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(FIRST_YEAR, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31) + Duration::from_secs(24 * 3600 - 1);
    params.use_authority_key_identifier_extension = true;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_len));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn bootstrap_params() -> CertificateParams {
    key_params("remora founding key".to_owned(), 2)
}

fn root_params(cluster: u128) -> CertificateParams {
    key_params(format!("{ROOT_NAME}{cluster:032x}"), 1)
}

fn signing_params(cluster: u128) -> CertificateParams {
    key_params(format!("remora signing {cluster:032x}"), 0)
}

fn agent_params(
    holder: &Holder,
    lifetimes: &Lifetimes,
    now: SystemTime,
) -> Result<CertificateParams, IdentityError> {
    let name = holder.to_string().try_into().map_err(not_issued)?;
    let mut params = leaf_params(vec![SanType::URI(name)], lifetimes, now)?;
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    Ok(params)
}

/// Returns the parameters of a TLS server's certificate.
pub(super) fn leaf_params(
    names: Vec<SanType>,
    lifetimes: &Lifetimes,
    now: SystemTime,
) -> Result<CertificateParams, IdentityError> {
    let begins = now.checked_sub(lifetimes.skew).ok_or_else(|| not_issued("the clock is at 0"))?;
    let ends =
        now.checked_add(lifetimes.leaf).ok_or_else(|| not_issued("the expiry date overflows"))?;
    let mut serial = [0; 16];
    random(&mut serial)?;
    // Makes the number positive, and gives it a fixed length.
    serial[0] = serial[0] & 0x7f | 0x40;
    let mut params = CertificateParams::default();
    // Verifiers cannot parse an earlier date.
    params.not_before = begins.max(SystemTime::UNIX_EPOCH).into();
    // A host without a clock boots in 1970. Its peers can identify it, and report its clock, only if
    // the whole chain is valid at some date.
    params.not_after = date_time_ymd(FIRST_YEAR, 1, 1).max(ends.into());
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names = names;
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}
