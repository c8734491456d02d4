//! Mutual TLS for every connection between agents.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, ConnectionCommon, Error};
use tokio::sync::Notify;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use remora_lifecycle::Repeats;
use remora_model::{Role, limits};
use remora_net::{Connection, SourceLimit, SourcePermit};

use super::connections::{ConnectionGuard, ConnectionRegistry};
use super::handshakes::{HandshakeSlot, Handshakes};
use super::verifier::{self, PeerVerifier};
use crate::{Binding, LocalCertificate, Peer, PeerAuthenticator, RpcChannel};

/// The exporter label that binds a join to its connection.
const LABEL: &[u8] = b"EXPORTER-remora-join";

/// Mutual TLS between agents. Clones share the registry of connections.
#[derive(Clone)]
pub struct PeerTls {
    shared: Arc<Shared>,
    /// Presents the certificate even where the authenticator would connect without it.
    always_presents: bool,
}

struct Shared {
    authenticator: Arc<dyn PeerAuthenticator>,
    provider: Arc<CryptoProvider>,
    registry: ConnectionRegistry,
    handshakes: Handshakes,
    /// Limits established connections without a certificate: they must not keep members out.
    unauthenticated: SourceLimit,
    /// Suppresses repeated log lines: a rejected peer reconnects.
    repeats: Mutex<Repeats>,
    rejections: Notify,
    /// The certificate that was last presented, with its parsed key.
    certified_key: Mutex<Option<(Arc<LocalCertificate>, Arc<CertifiedKey>)>>,
}

/// A connection after the handshake, with the verified identity of the peer.
pub struct SecuredConnection {
    pub stream: Connection,
    pub peer: Option<Peer>,
    pub late: bool,
    pub binding: Binding,
    pub guard: ConnectionGuard,
}

/// Why a caller may not use a channel. The caller receives the text.
#[derive(Debug, thiserror::Error)]
pub enum ChannelRefused {
    #[error("{0:?} is not for agents without a certificate")]
    NoCertificate(RpcChannel),
    #[error("the certificate has expired, or is not valid yet: are the clocks right?")]
    Expired,
    #[error("{:?} is not for the role {}", .0, .1.as_str())]
    WrongRole(RpcChannel, Role),
    #[error("{0:?} is not served here")]
    NotServed(RpcChannel),
}

impl PeerTls {
    /// Uses these credentials for all connections.
    pub fn new(authenticator: Arc<dyn PeerAuthenticator>) -> PeerTls {
        let shared = Shared {
            authenticator,
            provider: Arc::new(aws_lc_rs::default_provider()),
            registry: ConnectionRegistry::default(),
            handshakes: Handshakes::new(limits::PEER_HANDSHAKES),
            unauthenticated: SourceLimit::new(limits::PEER_HANDSHAKES),
            repeats: Mutex::default(),
            rejections: Notify::new(),
            certified_key: Mutex::default(),
        };
        PeerTls { shared: Arc::new(shared), always_presents: false }
    }

    pub(crate) fn for_renewal(&self) -> PeerTls {
        PeerTls { shared: self.shared.clone(), always_presents: true }
    }

    pub(crate) fn authenticator(&self) -> Arc<dyn PeerAuthenticator> {
        self.shared.authenticator.clone()
    }

    /// Waits until the next caller rejects this agent's certificate.
    pub async fn rejected(&self) {
        self.shared.rejections.notified().await;
    }

    /// Closes the connections of peers that are no longer accepted, in both directions.
    pub fn recheck(&self) {
        self.shared.registry.recheck(|peer| self.shared.authenticator.check_peer(peer));
    }

    /// Reports a failed attempt to connect, if the peer has rejected this agent's certificate.
    pub fn failed(&self, by: SocketAddr, error: &io::Error) {
        if let Some(CertificateNotAccepted { retired }) = CertificateNotAccepted::of(error) {
            self.shared.authenticator.certificate_rejected(by, *retired);
        }
    }

    /// Reports that the peer has accepted this agent's certificate. On the join channel that says
    /// nothing: it accepts agents without a certificate.
    pub fn succeeded(&self, channel: RpcChannel) {
        if channel != RpcChannel::Join {
            self.shared.authenticator.certificate_accepted();
        }
    }

    /// Returns whether to log the error: false if the same one came from this address a moment ago.
    pub fn is_new(&self, from: IpAddr, error: &io::Error) -> bool {
        let mut repeats = self.shared.repeats.lock();
        repeats.is_new(&format!("{from} {error}"))
    }

    /// Returns the slot for the handshake of an accepted connection.
    pub fn handshake(&self, from: IpAddr) -> HandshakeSlot {
        self.shared.handshakes.begin(from)
    }

    /// Returns a permit for an established connection without a certificate, if one is left.
    pub fn admit_unauthenticated(&self, from: IpAddr) -> Option<SourcePermit> {
        self.shared.unauthenticated.acquire(from, limits::PEER_UNAUTHENTICATED_PER_SOURCE)
    }

    /// Checks whether a caller may use the channel that it asks for.
    pub fn admits(
        &self,
        caller: Option<Peer>,
        late: bool,
        channel: RpcChannel,
    ) -> Result<(), ChannelRefused> {
        let authenticator = &self.shared.authenticator;
        match caller {
            _ if channel == RpcChannel::Join => Ok(()),
            None => Err(ChannelRefused::NoCertificate(channel)),
            Some(_) if late => Err(ChannelRefused::Expired),
            Some(peer) if authenticator.admits(peer, channel) => Ok(()),
            Some(peer) => Err(ChannelRefused::WrongRole(channel, peer.role)),
        }
    }

    /// Secures a connection to the agent at `addr`. If it is `late`, it must carry only a hello.
    pub(crate) async fn call(
        &self,
        stream: Connection,
        addr: SocketAddr,
        channel: RpcChannel,
    ) -> io::Result<SecuredConnection> {
        let verifier = self.verifier(Some(channel));
        let certificate = self.certified_key((!self.always_presents).then_some((addr, channel)))?;
        let config = verifier::client_config(&verifier, certificate).map_err(io::Error::other)?;
        let name = ServerName::IpAddress(addr.ip().into());
        let secured = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = secured.map_err(|error| explained(error, &verifier))?;
        let binding = binding(&**stream.get_ref().1)?;
        self.admit(Box::new(stream), binding, &verifier, true)
    }

    /// Secures an incoming connection.
    pub async fn take(&self, stream: Connection) -> io::Result<SecuredConnection> {
        let verifier = self.verifier(None);
        let Some(certificate) = self.certified_key(None)? else {
            let why = "this agent has no certificate yet";
            return Err(io::Error::new(io::ErrorKind::NotConnected, why));
        };
        let config = verifier::server_config(&verifier, certificate).map_err(io::Error::other)?;
        let secured = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        let secured = secured.map_err(|error| explained(error, &verifier));
        if secured.as_ref().is_err_and(is_not_known_yet) {
            self.shared.rejections.notify_waiters();
        }
        let stream = secured?;
        let binding = binding(&**stream.get_ref().1)?;
        self.admit(Box::new(stream), binding, &verifier, false)
    }

    fn verifier(&self, channel: Option<RpcChannel>) -> Arc<PeerVerifier> {
        PeerVerifier::new(self.shared.authenticator.clone(), self.shared.provider.clone(), channel)
    }

    fn admit(
        &self,
        stream: Connection,
        binding: Binding,
        verifier: &PeerVerifier,
        calling: bool,
    ) -> io::Result<SecuredConnection> {
        let denied = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned());
        let verified = verifier.verified();
        if calling && verified.is_none() {
            return Err(denied("the peer sent no certificate"));
        }
        let guard = self.shared.registry.register(verified.clone());
        // The peer may have been removed after its verification, but before its registration.
        if let Some(verified) = &verified {
            self.shared
                .authenticator
                .check_peer(verified)
                .map_err(|why| denied(&why.to_string()))?;
        }
        Ok(SecuredConnection {
            stream,
            peer: verified.as_ref().map(|verified| verified.peer),
            late: verified.is_some_and(|verified| verified.late),
            binding,
            guard,
        })
    }

    /// Returns the certificate to present now. Its key is parsed once.
    fn certified_key(
        &self,
        calling: Option<(SocketAddr, RpcChannel)>,
    ) -> io::Result<Option<Arc<CertifiedKey>>> {
        let Some(certificate) = self.shared.authenticator.presented(calling) else {
            return Ok(None);
        };
        let mut certified_key = self.shared.certified_key.lock();
        if let Some((last, key)) = &*certified_key
            && Arc::ptr_eq(last, &certificate)
        {
            return Ok(Some(key.clone()));
        }
        let chain = certificate.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(certificate.key.as_slice()));
        let key = self.shared.provider.key_provider.load_private_key(key.clone_key());
        let key =
            key.map_err(|error| io::Error::other(format!("this agent's own key: {error}")))?;
        let key = Arc::new(CertifiedKey::new(chain, key));
        *certified_key = Some((certificate, key.clone()));
        Ok(Some(key))
    }
}

fn binding<Data>(connection: &ConnectionCommon<Data>) -> io::Result<Binding> {
    connection.export_keying_material([0; 32], LABEL, None).map_err(io::Error::other)
}

/// Describes why a handshake failed.
fn explained(error: io::Error, verifier: &PeerVerifier) -> io::Error {
    match verifier.why() {
        Some(why) => io::Error::new(io::ErrorKind::PermissionDenied, why.clone()),
        None => describe_tls_error(error),
    }
}

/// The peer has rejected this agent's certificate.
#[derive(Debug, thiserror::Error)]
#[error("the peer rejected this agent's certificate{}", if *.retired { REMOVED_SUFFIX } else { "" })]
pub struct CertificateNotAccepted {
    retired: bool,
}

impl CertificateNotAccepted {
    fn of(error: &io::Error) -> Option<&CertificateNotAccepted> {
        error.get_ref().and_then(|inner| inner.downcast_ref())
    }
}

/// Returns whether the peer does not know yet that this agent has joined, which takes a moment.
pub fn is_not_known_yet(error: &io::Error) -> bool {
    matches!(CertificateNotAccepted::of(error), Some(CertificateNotAccepted { retired: false }))
}

const REMOVED_SUFFIX: &str = ": this agent was removed from the cluster";

/// Describes TLS errors in words; returns other errors unchanged.
pub fn describe_tls_error(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let text = match inner {
        Some(Error::InvalidMessage(_)) => {
            "no TLS, which agents speak with each other: is that the port of `cluster.bind`?"
                .to_owned()
        }
        Some(Error::PeerIncompatible(why)) => {
            format!("agents speak TLS 1.3 with each other and nothing older: {why:?}")
        }
        Some(Error::AlertReceived(
            alert @ (AlertDescription::AccessDenied | AlertDescription::CertificateRevoked),
        )) => {
            let retired = *alert == AlertDescription::CertificateRevoked;
            return io::Error::new(
                io::ErrorKind::PermissionDenied,
                CertificateNotAccepted { retired },
            );
        }
        Some(Error::AlertReceived(alert)) => {
            format!("the peer aborted the TLS handshake ({alert:?}): is that a Remora agent?")
        }
        Some(Error::General(why)) => why.clone(),
        Some(other) => other.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the peer closed the connection: is that a Remora agent?".to_owned()
        }
        None => return error,
    };
    io::Error::new(error.kind(), text)
}
