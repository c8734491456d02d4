//! This agent's credentials: certificate, key, trust anchors, member id.

mod authenticator;
mod follower_store;
mod rotation;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use remora_identity::{
    AgentCertificate, BootstrapAuthority, CertificateAuthority, DataDir, Holder, Identity,
    IdentityError, JoinToken, Key, Lifetimes, LocalMember, PublicToken, Trust, is_due,
    verify_chain,
};
use remora_lifecycle::rng;
use remora_model::{Digest, NodeId, Role, TokenId};
use remora_replica::Replica;
use remora_rpc::{LocalCertificate, Peer, PeerAuthenticator};
use remora_state::TokenDef;

use super::clock_offsets::ClockOffsets;
use super::identity_store::IdentityStore;
use crate::peer::config::{Clock, Config, JoinLogin};
use crate::peer::error::ClusterError;
use crate::peer::messages::join::JoinResponse;
use follower_store::{FollowerRecord, FollowerStore};

pub use rotation::AuthorityRefused;

pub const NEEDS_OFFLINE_TOKEN: &str = "servers that bootstrap a cluster together need the server \
    token made by `remora join-token --offline`, in cluster.token_file";

/// This agent's certificate, key and trust anchors. Also authenticates peers in TLS handshakes.
pub struct AgentCredentials {
    token: Option<JoinToken>,
    login: Option<JoinLogin>,
    /// The identity file, with the directory for keys, if this agent stores anything.
    pub identity_store: Option<IdentityStore>,
    /// None on an agent that may become a server: it joins again at every start until it is one.
    follower_store: Option<Arc<FollowerStore>>,
    /// The agent may become a server. The join then records the membership in the identity file.
    may_serve: bool,
    /// The nonce for join requests of an agent that stores nothing.
    random_nonce: u128,
    replica: Replica,
    lifetimes: Lifetimes,
    clock: Clock,
    clock_offsets: Mutex<ClockOffsets>,
    held: Mutex<CurrentCredentials>,
    /// Held while a server's authority is replaced, so that the file and the memory agree.
    authority_update: Mutex<()>,
    /// Notified when this agent gets a certificate from a server, which may prove a newer root.
    certificate_replaced: Notify,
    /// The API's certificates are derived from the authority, which therefore cannot be rotated.
    derives_api_authority: AtomicBool,
    /// Agents that have rejected this agent's certificate since another one last accepted it.
    rejected_by: watch::Sender<BTreeSet<SocketAddr>>,
    /// Agents that say that this server was removed from the cluster.
    reported_removed_by: watch::Sender<BTreeSet<SocketAddr>>,
}

/// The credentials that change while the agent joins a cluster.
#[derive(Default)]
struct CurrentCredentials {
    /// None before this agent has bootstrapped a cluster without a join token.
    trust: Option<Trust>,
    me: Option<Peer>,
    key: Option<Key>,
    /// The keys that rotations have replaced since the start, the newest first.
    former_keys: Vec<Digest>,
    /// The certificate of a member, or of a bootstrap candidate.
    own: Option<OwnCertificate>,
    /// Only on servers.
    authority: Option<Arc<CertificateAuthority>>,
    step: Option<ForwardStep>,
}

impl CurrentCredentials {
    fn follower_record(&self) -> Option<FollowerRecord> {
        let Trust::Root { root, cluster } = self.trust? else { return None };
        let member = LocalMember { cluster, node: self.me?.id, founder: false };
        Some(FollowerRecord { certificate: self.own.as_ref()?.certificate.clone(), member, root })
    }
}

/// The last step of a server's clock past the expiry of its own certificate.
struct ForwardStep {
    at: Instant,
    /// The expiry dates of the certificates that were valid at the same time as the server's.
    expiries: RangeInclusive<SystemTime>,
}

struct OwnCertificate {
    certificate: Arc<LocalCertificate>,
    begins: SystemTime,
    ends: SystemTime,
    /// Signed with the bootstrap key: the agent belongs to no cluster yet.
    candidate: bool,
}

impl OwnCertificate {
    fn new(
        key: &Key,
        chain: Vec<Vec<u8>>,
        candidate: bool,
    ) -> Result<OwnCertificate, IdentityError> {
        let copy = Key::from_pkcs8(&key.pkcs8()?)?;
        let leaf = AgentCertificate::new(copy, chain)?;
        let (begins, ends) = (leaf.begins(), leaf.ends());
        let certificate =
            LocalCertificate { chain: leaf.chain().to_vec(), key: leaf.key().pkcs8()?.to_vec() };
        Ok(OwnCertificate { certificate: Arc::new(certificate), begins, ends, candidate })
    }
}

impl AgentCredentials {
    /// Loads the credentials that the agent has on disk, if any.
    pub fn load(
        config: &Config,
        identity_store: Option<IdentityStore>,
        replica: Replica,
    ) -> Result<Arc<AgentCredentials>, ClusterError> {
        let random_nonce: u128 = rng::random();
        let follower_store = identity_store.clone().filter(|_| !config.may_serve());
        let follower_store =
            follower_store.map(|it| Arc::new(FollowerStore::new(it, random_nonce)));
        let agent_credentials = AgentCredentials {
            token: config.token.clone(),
            login: config.login.clone(),
            identity_store,
            follower_store,
            may_serve: config.may_serve(),
            random_nonce,
            replica,
            lifetimes: config.lifetimes,
            clock: config.environment.clock.clone(),
            clock_offsets: Mutex::default(),
            held: Mutex::default(),
            authority_update: Mutex::default(),
            certificate_replaced: Notify::new(),
            derives_api_authority: AtomicBool::default(),
            rejected_by: watch::Sender::default(),
            reported_removed_by: watch::Sender::default(),
        };
        let known = agent_credentials.load_from_disk()?;
        if !known && !config.join.is_empty() && config.token.is_none() && config.login.is_none() {
            let why = "an agent that joins others needs a join token: `remora join-token` on a \
                       member prints one, and cluster.token_file specifies its file";
            return Err(ClusterError::Config { key: "cluster.token_file", why: why.to_owned() });
        }
        if !known && config.expect > 1 && !agent_credentials.allows_server_role() {
            let why = NEEDS_OFFLINE_TOKEN.to_owned();
            return Err(ClusterError::Config { key: "cluster.expect", why });
        }
        Ok(Arc::new(agent_credentials))
    }

    /// Returns true if the agent could bootstrap a cluster that other agents recognize by their
    /// join token.
    pub fn may_bootstrap(&self) -> Result<bool, IdentityError> {
        let Some(token) = &self.token else { return Ok(false) };
        Ok(token.bootstrap_key()?.is_some())
    }

    pub fn now(&self) -> SystemTime {
        (self.clock)()
    }

    /// Loads the credentials from disk. Returns true if this agent already belongs to a cluster.
    fn load_from_disk(&self) -> Result<bool, ClusterError> {
        let root = self.login().map(|login| login.root);
        let mut held = CurrentCredentials {
            trust: self.token().map(JoinToken::digest).or(root).map(Trust::Token),
            ..CurrentCredentials::default()
        };
        let identity = self.identity_store.as_ref().and_then(IdentityStore::identity);
        let admitted = identity.as_ref().and_then(|identity| identity.admitted);
        let known = match (self.dir(), admitted) {
            (Some(dir), Some(admitted)) if self.may_serve => {
                let authority = dir.require_authority()?;
                held.trust = Some(authority.trust());
                held.me = Some(Peer { id: admitted.node, role: Role::Server });
                held.authority = Some(Arc::new(authority));
                held.key = dir.load_key()?;
                true
            }
            (Some(dir), Some(_)) => self.load_follower(dir, identity.as_ref(), &mut held)?,
            _ => false,
        };
        *self.held.lock() = held;
        self.sign_own()?;
        Ok(known)
    }

    fn load_follower(
        &self,
        dir: &DataDir,
        identity: Option<&Identity>,
        held: &mut CurrentCredentials,
    ) -> Result<bool, ClusterError> {
        let admitted = identity.and_then(|identity| identity.admitted);
        let root = identity.and_then(|identity| identity.root);
        let (Some(admitted), Some(root)) = (admitted, root) else {
            let path = dir.path().to_owned();
            let why = "it belongs to a server; an edge needs a data directory of its own";
            return Err(IdentityError::Content { path, why: why.to_owned() }.into());
        };
        let trust = Trust::Root { root, cluster: admitted.cluster };
        held.trust = Some(trust);
        let Some(store) = &self.follower_store else { return Ok(false) };
        match store.load(&trust) {
            Ok((me, leaf)) => {
                held.me = Some(me);
                held.own = Some(OwnCertificate::new(leaf.key(), leaf.chain().to_vec(), false)?);
                held.key = dir.load_key()?;
                Ok(true)
            }
            Err(error @ IdentityError::InsecurePermissions { .. }) => Err(error.into()),
            Err(error) if self.token.is_some() || self.login.is_some() => {
                tracing::warn!(%error, "cannot use the stored certificate: this agent joins again");
                Ok(false)
            }
            Err(error) => {
                let why = format!(
                    "{error}: restore that file, or specify a token from `remora join-token`, with \
                     which this agent joins again"
                );
                Err(ClusterError::Config { key: "cluster.token_file", why })
            }
        }
    }

    pub fn dir(&self) -> Option<&DataDir> {
        self.identity_store.as_ref().map(IdentityStore::files)
    }

    pub fn capacity(&self) -> Option<u64> {
        self.identity_store.as_ref().map(IdentityStore::capacity)
    }

    /// Returns the id that this agent had as a server, until it joins again.
    pub fn former_id(&self) -> Option<NodeId> {
        Some(self.identity_store.as_ref()?.identity()?.lost?.node)
    }

    pub fn token(&self) -> Option<&JoinToken> {
        self.token.as_ref()
    }

    pub fn login(&self) -> Option<&JoinLogin> {
        self.login.as_ref()
    }

    /// Returns this agent's id and role as a member.
    pub fn me(&self) -> Option<Peer> {
        self.held.lock().me
    }

    /// Returns the id of the cluster that has admitted this agent.
    pub fn cluster(&self) -> Option<u128> {
        match self.held.lock().trust? {
            Trust::Root { cluster, .. } => Some(cluster),
            Trust::Token(_) => None,
        }
    }

    /// Returns true if the join token, or the authority on disk, allows the agent to become a
    /// server.
    pub fn allows_server_role(&self) -> bool {
        match &self.token {
            Some(token) => token.role() == Role::Server,
            None => self.held.lock().authority.is_some(),
        }
    }

    /// Returns the certificate authority, with which a server admits other agents.
    pub fn authority(&self) -> Option<Arc<CertificateAuthority>> {
        self.held.lock().authority.clone()
    }

    pub fn lifetimes(&self) -> &Lifetimes {
        &self.lifetimes
    }

    /// Returns the nonce for joining as an edge or relay. With a data directory, it stays the same
    /// over restarts.
    pub fn follower_nonce(&self) -> u128 {
        self.follower_store.as_ref().map_or(self.random_nonce, |store| store.nonce())
    }

    /// Creates the authority of a new cluster and this server's certificate. The authority is
    /// durable. Returns the cluster's id.
    pub fn bootstrap(&self) -> Result<u128, ClusterError> {
        let cluster = rng::random();
        let founding = match self.token() {
            Some(token) => BootstrapAuthority::of(token)?,
            None => None,
        };
        let authority = CertificateAuthority::generate(cluster, founding.as_ref())?;
        if let Some(dir) = self.dir() {
            dir.store_authority(&authority)?;
        }
        let mut held = self.held.lock();
        held.trust = Some(authority.trust());
        held.me = Some(Peer { id: NodeId(1), role: Role::Server });
        held.authority = Some(Arc::new(authority));
        drop(held);
        self.sign_own()?;
        Ok(cluster)
    }

    /// Drops the credentials after the agent's log and keys were lost. The agent belongs to no
    /// cluster any more, but still knows which one to trust.
    pub fn forget(&self) {
        let mut held = self.held.lock();
        let trust = held.trust;
        *held = CurrentCredentials { trust, ..CurrentCredentials::default() };
        // These reports concern the former member. They would make the next one stop as removed.
        self.reported_removed_by.send_replace(BTreeSet::new());
    }

    /// Returns the trust settings for a cluster that this agent bootstraps. If each of the first
    /// servers has its own token, it also returns that of this one.
    pub fn bootstrap_trust(
        &self,
        first_servers: &[PublicToken],
    ) -> Result<(remora_state::Trust, Option<TokenId>), IdentityError> {
        let def = |role, token: &PublicToken| TokenDef {
            id: token.id,
            role,
            public: Bytes::copy_from_slice(&token.key),
        };
        let root = self.held.lock().authority.as_ref().map(|authority| authority.root());
        let mut trust = remora_state::Trust { root, offline: Vec::new() };
        let Some(own) = self.token() else { return Ok((trust, None)) };
        if let Some(tokens) = own.offline_tokens()? {
            for token in tokens.all() {
                trust.offline.push(def(token.role(), &token.public()?));
            }
            return Ok((trust, None));
        }
        if !self.may_bootstrap()? {
            return Ok((trust, None));
        }
        trust.offline.push(def(Role::Server, &own.public()?));
        let others = first_servers.iter().filter(|other| other.id != own.id());
        trust.offline.extend(others.map(|other| def(Role::Server, other)));
        Ok((trust, Some(own.id())))
    }

    /// Returns a certificate signing request for this agent's key, and the key's X.509 public key
    /// info.
    pub fn request(&self) -> Result<(Vec<u8>, Vec<u8>), IdentityError> {
        let mut held = self.held.lock();
        let key = self.key(&mut held)?;
        Ok((key.request()?, key.spki()))
    }

    fn key<'a>(&self, held: &'a mut CurrentCredentials) -> Result<&'a Key, IdentityError> {
        // An edge or relay loads and stores its key together with its certificate.
        let dir = self.dir().filter(|_| self.may_serve);
        if held.key.is_none()
            && let Some(dir) = dir
        {
            held.key = dir.load_key()?;
        }
        if let Some(key) = held.key.take() {
            return Ok(held.key.insert(key));
        }
        let key = Key::generate()?;
        if let Some(dir) = dir {
            dir.store_key(&key)?;
        }
        Ok(held.key.insert(key))
    }

    /// Adopts the membership that a cluster granted, if all its parts match. A server's authority
    /// is durable on return.
    pub fn adopt_membership(&self, role: Role, joined: JoinResponse) -> Result<(), IdentityError> {
        let JoinResponse { id, cluster, chain, authority } = joined;
        let authority = authority.map(|it| CertificateAuthority::from_bundle(&it)).transpose()?;
        let wrong = |why: &str| IdentityError::Crypto(format!("invalid join response: {why}"));
        let mut held = self.held.lock();
        let trust = held.trust.ok_or_else(|| wrong("this agent trusts no authority yet"))?;
        let certificates: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        let verified = verify_chain(&certificates, &trust, self.now(), Duration::ZERO)
            .map_err(|rejection| wrong(&rejection.to_string()))?;
        let asked = Holder { cluster, role, node: id };
        let (Some(&oldest), Some(&root)) = (verified.roots.first(), verified.roots.last()) else {
            return Err(wrong("no root"));
        };
        if verified.holder != asked {
            return Err(wrong("the certificate belongs to another agent"));
        }
        match &authority {
            Some(authority) if authority.root() != root => {
                return Err(wrong("the authority does not match the certificate"));
            }
            None if role == Role::Server => {
                return Err(wrong("no authority for a server"));
            }
            _ => {}
        }
        let own = OwnCertificate::new(self.key(&mut held)?, chain, false)?;
        if let (Some(dir), Some(authority)) = (self.dir(), &authority) {
            dir.store_authority(authority)?;
        }
        // Only the state tells whether a rotation is over. Until then, some peers have older roots.
        let trust = Trust::Root { root: oldest, cluster };
        held.trust = Some(authority.as_ref().map_or(trust, CertificateAuthority::trust));
        held.me = Some(Peer { id, role });
        held.authority = authority.map(Arc::new);
        held.own = Some(own);
        drop(held);
        self.store_follower();
        self.certificate_accepted();
        self.certificate_replaced.notify_one();
        Ok(())
    }

    /// Stores the credentials of an edge or relay, without the lock that handshakes need.
    fn store_follower(&self) {
        let record = self.held.lock().follower_record();
        if let (Some(store), Some(record)) = (&self.follower_store, record) {
            store.store(record);
        }
    }

    /// Returns the store of an edge or relay whose certificate is not durable yet.
    pub fn unflushed_store(&self) -> Option<Arc<FollowerStore>> {
        self.follower_store.clone().filter(|store| store.has_unstored())
    }

    /// Adopts a renewed certificate. Connections made with the old one stay open.
    pub fn renew(&self, chain: Vec<Vec<u8>>) -> Result<(), IdentityError> {
        let mut held = self.held.lock();
        let own = OwnCertificate::new(self.key(&mut held)?, chain, false)?;
        let CurrentCredentials { trust: Some(trust), me: Some(me), .. } = &*held else {
            return Err(IdentityError::Crypto("this agent is not a member yet".to_owned()));
        };
        let chain: Vec<&[u8]> = own.certificate.chain.iter().map(Vec::as_slice).collect();
        let verified =
            verify_chain(&chain, trust, self.now(), Duration::ZERO).map_err(|rejection| {
                IdentityError::Crypto(format!("the renewed certificate: {rejection}"))
            })?;
        if (verified.holder.node, verified.holder.role) != (me.id, me.role) {
            return Err(IdentityError::Crypto(
                "the renewed certificate belongs to another agent".to_owned(),
            ));
        }
        held.own = Some(own);
        drop(held);
        self.store_follower();
        self.certificate_accepted();
        self.certificate_replaced.notify_one();
        Ok(())
    }

    /// Signs the certificates that this agent can issue for itself: a server its own, a bootstrap
    /// candidate a candidate's. Returns false if the agent has to ask a server.
    pub fn sign_own(&self) -> Result<bool, IdentityError> {
        let mut held = self.held.lock();
        let now = self.now();
        let server = held.authority.clone().zip(held.me);
        let (chain, candidate) = if let Some((authority, me)) = server {
            let request = self.key(&mut held)?.request()?;
            (authority.issue(&request, me.role, me.id, &self.lifetimes, now)?, false)
        } else if let (true, None, Some(token)) = (self.may_serve, held.me, &self.token) {
            let Some(founding) = BootstrapAuthority::of(token)? else { return Ok(false) };
            let key = self.key(&mut held)?;
            (founding.candidate(key, &self.lifetimes, now)?, true)
        } else {
            return Ok(false);
        };
        let own = OwnCertificate::new(self.key(&mut held)?, chain, candidate)?;
        if let Some(old) = held.own.replace(own).filter(|old| old.ends < now) {
            let expiries = old.begins..=old.ends + self.lifetimes.leaf;
            held.step = Some(ForwardStep { at: Instant::now(), expiries });
        }
        Ok(true)
    }

    /// See [`IdentityStore::repair`]. It copies the keys, so that handshakes do not wait for the disk.
    pub fn repair_files(&self) -> Result<(), IdentityError> {
        let _update = self.authority_update.lock();
        let held = self.held.lock();
        let (Some(store), Some(key), Some(authority)) =
            (&self.identity_store, &held.key, held.authority.clone())
        else {
            return Ok(());
        };
        let key = Key::from_pkcs8(&key.pkcs8()?)?;
        drop(held);
        store.repair(&key, &authority)
    }

    /// Returns when this agent's certificate expires, or None if it has no certificate.
    pub fn ends(&self) -> Option<SystemTime> {
        self.held.lock().own.as_ref().map(|own| own.ends)
    }

    /// Returns when this agent's certificate becomes valid, or None if it has no certificate.
    pub fn begins(&self) -> Option<SystemTime> {
        self.held.lock().own.as_ref().map(|own| own.begins)
    }

    /// Returns the dates of this agent's certificate, if its clock is outside them.
    pub fn unmet_dates(&self) -> Option<RangeInclusive<SystemTime>> {
        let dates = self.held.lock().own.as_ref().map(|own| own.begins..=own.ends);
        dates.filter(|dates| !dates.contains(&self.now()))
    }

    /// Returns true if the certificate is to be renewed now. `jitter` is a random number in [0, 1).
    pub fn is_due(&self, jitter: f64) -> bool {
        let now = self.now();
        self.held.lock().own.as_ref().is_some_and(|own| is_due(own.begins, own.ends, now, jitter))
    }
}
