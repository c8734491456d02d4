//! The identity files in the data directory.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use remora_lifecycle::disk::{Disk, DiskFile};
use remora_model::{Digest, LogMark, NodeId, NodeName};

use super::{AgentCertificate, CertificateAuthority, IdentityError, Key, checksum};

/// The agent's membership, as JSON without secrets.
const IDENTITY: &str = "identity";
/// The agent's private key in PKCS#8.
const KEY: &str = "agent.key";
/// The certificate chain of that key.
const CHAIN: &str = "agent.chain";
/// The certificate authority. Only servers have it.
const AUTHORITY: &str = "authority";

/// The secret of an ACL token, left by an operator as text.
const RESET: &str = "acl-reset";
/// The services that apps registered by API.
const REGISTRATIONS: &str = "registrations";
const ADDED_REGISTRATIONS: &str = "registrations.added";
/// An empty file, which even a full disk accepts: the last write of the registrations has failed.
const UNSAVED_MARK: &str = "registrations.unsaved";
/// A server leaves this file at a clean stop. It contains the revision of the server's pod, if any.
const RESTART_MARK: &str = "restarting";
/// The newest history that an edge or relay has followed.
const HISTORY: &str = "history";
/// The last catalog of an edge or relay.
const CATALOG: &str = "catalog";
/// The IP address that the agent has chosen when it joined, as text. It is not in the identity,
/// because earlier releases reject unknown fields there.
const ADDRESS: &str = "address";

const IDENTITY_VERSION: u32 = 1;
const CHAIN_VERSION: u8 = 1;

/// The agent's membership. It is first stored with the nonce alone, before the agent asks to join,
/// and again with the response. An agent that crashes in between asks with the same nonce, and gets
/// the same id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    version: u32,
    pub name: NodeName,
    #[serde(with = "hex")]
    pub nonce: u128,
    /// True if the agent has not asked to join as a server, or has last asked to join as an edge.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub surplus: bool,
    pub admitted: Option<LocalMember>,
    /// The cluster's root key, pinned at the first join.
    pub root: Option<Digest>,
    /// The mark of the agent's log, once that was created. A log that does not match it was lost.
    pub log: Option<LogMark>,
    /// A candidate's promise, while it has found no cluster.
    pub promise: BootstrapPromise,
    /// How many voters the new cluster needs before it serves requests, if this agent bootstraps it
    /// together with others. 0 once that is over.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub expects: u32,
    /// The former membership of a server that has lost its log. Until it has joined again, it never
    /// bootstraps a cluster.
    pub lost: Option<LostMembership>,
    /// The last known addresses of the other servers. A server that has lost its log asks them to
    /// join again, and an edge adds them to `cluster.join`.
    pub peers: Vec<SocketAddr>,
}

/// The cluster that has admitted this agent, and the agent's id in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalMember {
    #[serde(with = "hex")]
    pub cluster: u128,
    pub node: NodeId,
    /// True if this agent bootstraps the cluster, or has done so.
    pub founder: bool,
}

/// The promise of a candidate for bootstrapping a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapPromise {
    /// Increases with each change of this promise.
    pub round: u64,
    pub pledge: Option<BootstrapPledge>,
}

/// A pledge not to bootstrap a cluster, and not to help any other candidate, while the named
/// candidate keeps its own promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapPledge {
    pub name: NodeName,
    #[serde(with = "hex")]
    pub nonce: u128,
    /// The round of that candidate's promise.
    pub round: u64,
}

/// The membership that a server had before it lost its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostMembership {
    #[serde(with = "hex")]
    pub cluster: u128,
    pub node: NodeId,
}

impl Identity {
    pub fn new(name: NodeName, nonce: u128) -> Identity {
        Identity {
            version: IDENTITY_VERSION,
            name,
            nonce,
            surplus: false,
            admitted: None,
            root: None,
            log: None,
            promise: BootstrapPromise::default(),
            expects: 0,
            lost: None,
            peers: Vec::new(),
        }
    }

    /// Resets the identity after the log was lost. The agent keeps its name and gets a new nonce,
    /// like one that never joined. The root stays pinned.
    pub fn forget(&mut self, nonce: u128) {
        let was =
            self.admitted.take().map(|was| LostMembership { cluster: was.cluster, node: was.node });
        self.lost = was.or(self.lost);
        self.nonce = nonce;
        self.log = None;
        self.promise = BootstrapPromise::default();
        self.expects = 0;
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The path and the content of a file.
type FileContent = (PathBuf, Zeroizing<Vec<u8>>);

/// The identity files in an agent's data directory.
#[derive(Clone)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl DataDir {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> DataDir {
        DataDir { disk, dir }
    }

    /// Returns true if there is a file that an agent writes only after its identity. The key and the
    /// registrations can precede it.
    pub fn has_member_files(&self) -> bool {
        [AUTHORITY, CHAIN, RESTART_MARK, HISTORY].iter().any(|name| self.has(name))
    }

    pub fn has_authority(&self) -> bool {
        self.has(AUTHORITY)
    }

    fn has(&self, name: &str) -> bool {
        self.disk.mode(&self.dir.join(name)).is_ok()
    }

    fn missing(&self, name: &str) -> IdentityError {
        IdentityError::Missing(self.dir.join(name))
    }

    pub fn identity_path(&self) -> PathBuf {
        self.dir.join(IDENTITY)
    }

    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the agent's private key. Only the agent writes that file.
    pub fn key_path(&self) -> PathBuf {
        self.dir.join(KEY)
    }

    /// Loads the identity, if there is one. Fails if it belongs to an agent that is not called
    /// `name`.
    pub fn load_identity(&self, name: &NodeName) -> Result<Option<Identity>, IdentityError> {
        let Some(identity) = self.read_identity()? else { return Ok(None) };
        if identity.name != *name {
            let why = format!(
                "it belongs to the agent {was}, not to {name}: `node: {was}` or `--node {was}` \
                 continues as that agent, any other agent needs another data_dir",
                was = identity.name
            );
            return Err(IdentityError::Content { path: self.dir.join(IDENTITY), why });
        }
        Ok(Some(identity))
    }

    /// Loads the identity, whatever the agent's name.
    pub fn read_identity(&self) -> Result<Option<Identity>, IdentityError> {
        let Some((path, bytes)) = self.read(IDENTITY)? else { return Ok(None) };
        let text = checksum::verify(&bytes).map_err(|error| damaged(&path, error))?;
        let identity: Identity =
            serde_json::from_slice(text).map_err(|error| damaged(&path, error))?;
        if identity.version != IDENTITY_VERSION {
            let why = format!("version {} is not known to this release", identity.version);
            return Err(content(&path, why));
        }
        Ok(Some(identity))
    }

    /// Stores the identity. It is durable when this returns.
    pub fn store_identity(&self, identity: &Identity) -> Result<(), IdentityError> {
        let path = self.dir.join(IDENTITY);
        let text = serde_json::to_vec_pretty(identity).map_err(|error| content(&path, error))?;
        self.write(IDENTITY, &checksum::append(text))
    }

    /// Loads the agent's private key, if there is one.
    pub fn load_key(&self) -> Result<Option<Key>, IdentityError> {
        let Some((path, bytes)) = self.read(KEY)? else { return Ok(None) };
        // The file needs no checksum: its private and public halves must match.
        Key::from_pkcs8(&bytes).map(Some).map_err(|error| damaged(&path, error))
    }

    pub fn store_key(&self, key: &Key) -> Result<(), IdentityError> {
        self.write(KEY, &key.pkcs8()?)
    }

    /// Loads the agent's certificate, whatever its dates. Returns `None` if there is no key or no
    /// chain. Fails if the chain belongs to another key.
    pub fn load_leaf(&self) -> Result<Option<AgentCertificate>, IdentityError> {
        match self.require_leaf() {
            Err(IdentityError::Missing(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Like `load_leaf`, but a missing file is an error.
    pub fn require_leaf(&self) -> Result<AgentCertificate, IdentityError> {
        let key = self.load_key()?.ok_or_else(|| self.missing(KEY))?;
        let (path, bytes) = self.read(CHAIN)?.ok_or_else(|| self.missing(CHAIN))?;
        let bytes = checksum::verify(&bytes).map_err(|error| damaged(&path, error))?;
        let chain = match bytes.split_first() {
            Some((&CHAIN_VERSION, rest)) => {
                postcard::from_bytes::<Vec<Vec<u8>>>(rest).map_err(|error| damaged(&path, error))?
            }
            Some(_) => return Err(damaged(&path, "its version is not known to this release")),
            None => return Err(damaged(&path, "it is empty")),
        };
        AgentCertificate::new(key, chain).map_err(|error| damaged(&path, error))
    }

    /// Stores the certificate chain. It is durable when this returns. The key must be stored
    /// already.
    pub fn store_chain(&self, chain: &[Vec<u8>]) -> Result<(), IdentityError> {
        let mut bytes = vec![CHAIN_VERSION];
        postcard::to_extend(chain, &mut bytes)
            .map_err(|error| content(&self.dir.join(CHAIN), error))?;
        self.write(CHAIN, &checksum::append(bytes))
    }

    /// Loads the cluster's certificate authority, if this is a server.
    pub fn load_authority(&self) -> Result<Option<CertificateAuthority>, IdentityError> {
        let Some((path, bytes)) = self.read(AUTHORITY)? else { return Ok(None) };
        CertificateAuthority::from_bundle(&bytes).map(Some).map_err(|error| damaged(&path, error))
    }

    /// Like `load_authority`, but a missing file is an error.
    pub fn require_authority(&self) -> Result<CertificateAuthority, IdentityError> {
        self.load_authority()?.ok_or_else(|| self.missing(AUTHORITY))
    }

    pub fn store_authority(&self, authority: &CertificateAuthority) -> Result<(), IdentityError> {
        self.write(AUTHORITY, &authority.to_bundle()?)
    }

    /// Returns the path where an operator leaves the secret of an ACL token to be created.
    pub fn reset(&self) -> PathBuf {
        self.dir.join(RESET)
    }

    /// Loads that secret. Fails if other users can read the file, as they would have the token,
    /// too.
    pub fn load_reset(&self) -> Result<Option<Zeroizing<String>>, IdentityError> {
        let Some((path, bytes)) = self.read_private(RESET)? else { return Ok(None) };
        let text = std::str::from_utf8(&bytes).map_err(|error| content(&path, error))?;
        Ok(Some(Zeroizing::new(text.trim().to_owned())))
    }

    pub fn store_reset(&self, secret: &str) -> Result<(), IdentityError> {
        self.write(RESET, secret.as_bytes())
    }

    /// Removes that secret. Succeeds if there is none.
    pub fn forget_reset(&self) -> Result<(), IdentityError> {
        self.forget(&[RESET])
    }

    /// Loads the services that apps registered with this agent, as `store_registrations` got them.
    pub fn load_registrations(&self) -> Result<Option<Vec<u8>>, IdentityError> {
        Ok(self.read(REGISTRATIONS)?.map(|(_, bytes)| bytes.to_vec()))
    }

    /// Renames registrations that cannot be read, so that the next write does not replace them.
    /// Returns the path that they had.
    pub fn set_aside_registrations(&self) -> PathBuf {
        self.set_aside(REGISTRATIONS)
    }

    /// Like `set_aside_registrations`, for the added ones.
    pub fn set_aside_added_registrations(&self) -> PathBuf {
        self.set_aside(ADDED_REGISTRATIONS)
    }

    fn set_aside(&self, name: &str) -> PathBuf {
        let path = self.dir.join(name);
        if let Err(error) = self.disk.rename(&path, &self.dir.join(format!("{name}.damaged"))) {
            tracing::warn!(%error, file = %path.display(), "cannot move a damaged file aside");
        }
        path
    }

    pub fn store_registrations(&self, bytes: &[u8]) -> Result<(), IdentityError> {
        self.write(REGISTRATIONS, bytes)
    }

    /// Loads the registrations that are newer than those of `load_registrations`.
    pub fn load_added_registrations(&self) -> Result<Option<Vec<u8>>, IdentityError> {
        Ok(self.read(ADDED_REGISTRATIONS)?.map(|(_, bytes)| bytes.to_vec()))
    }

    /// Replaces the added registrations, or removes them.
    pub fn store_added_registrations(&self, bytes: Option<&[u8]>) -> Result<(), IdentityError> {
        match bytes {
            Some(bytes) => self.write(ADDED_REGISTRATIONS, bytes),
            None => self.forget(&[ADDED_REGISTRATIONS]),
        }
    }

    pub fn has_unsaved_mark(&self) -> bool {
        self.has(UNSAVED_MARK)
    }

    /// Records whether the stored registrations may lack some that the agent has accepted.
    pub fn store_unsaved_mark(&self, is_set: bool) -> Result<(), IdentityError> {
        self.store_mark(UNSAVED_MARK, is_set.then_some(&[]))
    }

    pub fn history_path(&self) -> PathBuf {
        self.dir.join(HISTORY)
    }

    /// Loads what `store_history` has stored, if anything.
    pub fn load_history(&self) -> Result<Option<Vec<u8>>, IdentityError> {
        Ok(self.read(HISTORY)?.map(|(_, bytes)| bytes.to_vec()))
    }

    pub fn store_history(&self, bytes: &[u8]) -> Result<(), IdentityError> {
        self.write(HISTORY, bytes)
    }

    /// Loads what `store_address` has stored, if anything.
    pub fn load_address(&self) -> Result<Option<IpAddr>, IdentityError> {
        let Some((path, bytes)) = self.read(ADDRESS)? else { return Ok(None) };
        let address = String::from_utf8_lossy(&bytes).trim().parse::<IpAddr>();
        address.map(Some).map_err(|error| content(&path, error))
    }

    pub fn store_address(&self, address: IpAddr) -> Result<(), IdentityError> {
        self.write(ADDRESS, format!("{address}\n").as_bytes())
    }

    pub fn catalog_path(&self) -> PathBuf {
        self.dir.join(CATALOG)
    }

    /// Returns the size of what `store_catalog` has stored, if anything.
    pub fn catalog_len(&self) -> io::Result<Option<u64>> {
        match self.disk.len(&self.catalog_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            len => len.map(Some),
        }
    }

    /// Reads a part of it. An agent may have no memory for the whole file beside its catalog.
    pub fn read_catalog(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.disk.read_at(&self.catalog_path(), offset, len)
    }

    /// Replaces the file by one that `fill` writes.
    pub fn store_catalog(
        &self,
        fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
    ) -> Result<(), IdentityError> {
        self.write_with(CATALOG, fill)
    }

    pub fn has_restart_mark(&self) -> bool {
        self.has(RESTART_MARK)
    }

    /// Returns the revision in the restart mark, if it has one.
    pub fn marked_revision(&self) -> Option<String> {
        let (_, bytes) = self.read(RESTART_MARK).ok()??;
        String::from_utf8(bytes.to_vec()).ok().filter(|revision| !revision.is_empty())
    }

    /// Creates the restart mark with a revision, which may be empty, or removes it.
    pub fn store_restart_mark(&self, revision: Option<&str>) -> Result<(), IdentityError> {
        self.store_mark(RESTART_MARK, revision.map(str::as_bytes))
    }

    /// Creates or removes a file. One that exists keeps its content, and costs no fsync.
    fn store_mark(&self, name: &str, content: Option<&[u8]>) -> Result<(), IdentityError> {
        match (self.has(name), content) {
            (false, Some(content)) => self.write(name, content),
            (true, None) => self.forget(&[name]),
            _ => Ok(()),
        }
    }

    /// Removes key, chain and authority, because the server has lost its log and must join again.
    pub fn forget_keys(&self) -> Result<(), IdentityError> {
        self.forget(&[AUTHORITY, CHAIN, KEY])
    }

    fn forget(&self, names: &[&str]) -> Result<(), IdentityError> {
        for name in names {
            let path = self.dir.join(name);
            self.remove_if_present(&path).map_err(|source| IdentityError::File { path, source })?;
        }
        let path = self.dir.clone();
        self.disk.sync_dir(&self.dir).map_err(|source| IdentityError::File { path, source })
    }

    /// Reads an identity file. If other users can access it, restricts it to the owner again:
    /// Kubernetes gives all files of a volume to a group whenever it mounts the volume.
    fn read(&self, name: &str) -> Result<Option<FileContent>, IdentityError> {
        match self.read_private(name) {
            Err(IdentityError::InsecurePermissions { path, mode })
                if self.disk.close_to_others(&path).is_ok() =>
            {
                let file = path.display();
                tracing::warn!(%file, "others could access this file: mode {mode:04o}, now 0600");
                self.read_private(name)
            }
            read => read,
        }
    }

    /// Reads a file, and fails if any user but the owner can access it.
    fn read_private(&self, name: &str) -> Result<Option<FileContent>, IdentityError> {
        let path = self.dir.join(name);
        let read = self.disk.mode(&path).and_then(|mode| match mode & 0o077 {
            0 => self.disk.read(&path).map(|bytes| Ok(Zeroizing::new(bytes))),
            _ => Ok(Err(mode)),
        });
        match read {
            Ok(Ok(bytes)) => Ok(Some((path, bytes))),
            Ok(Err(mode)) => Err(IdentityError::InsecurePermissions { path, mode }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    /// Replaces a file atomically. The new content is durable when this returns.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), IdentityError> {
        self.write_with(name, |file| file.write_at(bytes, 0))
    }

    fn write_with(
        &self,
        name: &str,
        fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
    ) -> Result<(), IdentityError> {
        let path = self.dir.join(name);
        self.replace(&path, fill).map_err(|source| IdentityError::File { path, source })
    }

    fn replace(
        &self,
        path: &Path,
        fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
    ) -> io::Result<()> {
        self.disk.create_dir(&self.dir)?;
        let staged = path.with_added_extension("new");
        // A file that is left from before would keep its mode.
        self.remove_if_present(&staged)?;
        let file = self.disk.create(&staged)?;
        fill(&*file)?;
        file.sync()?;
        self.disk.rename(&staged, path)?;
        self.disk.sync_dir(&self.dir)
    }

    fn remove_if_present(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn content(path: &Path, error: impl std::fmt::Display) -> IdentityError {
    IdentityError::Content { path: path.to_owned(), why: error.to_string() }
}

fn damaged(path: &Path, error: impl std::fmt::Display) -> IdentityError {
    IdentityError::Damaged { path: path.to_owned(), why: error.to_string() }
}

/// Encodes 128-bit numbers as hex strings, as they do not fit into a JSON number.
mod hex {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(value: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{value:032x}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
        let text = String::deserialize(deserializer)?;
        u128::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}
