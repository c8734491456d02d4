//! Identity files: written atomically, parsed strictly, readable by the owner alone.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use remora_lifecycle::disk::RealDisk;
use remora_model::{Digest, LogMark, NodeId, NodeName, Role};

use super::member;
use crate::{
    BootstrapPledge, BootstrapPromise, CertificateAuthority, DataDir, Identity, IdentityError, Key,
    LocalMember, LostMembership,
};

fn data(path: &Path) -> DataDir {
    DataDir::new(Arc::new(RealDisk), path.to_owned())
}

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn an_identity_round_trips_and_that_of_another_name_is_rejected() {
    let dir = tempfile::TempDir::new().unwrap();
    let data = data(&dir.path().join("deep/below"));
    let s1 = name("s1");
    assert_eq!(data.load_identity(&s1).unwrap(), None);
    let mut identity = Identity::new(s1.clone(), u128::MAX - 5);
    data.store_identity(&identity).unwrap();
    assert_eq!(data.load_identity(&s1).unwrap().as_ref(), Some(&identity));
    identity.admitted = Some(LocalMember { cluster: 3, node: NodeId(4), founder: false });
    identity.root = Some(Digest([0xd1; 32]));
    identity.log = Some(LogMark { incarnation: u64::MAX, floor: u64::MAX });
    let pledge = Some(BootstrapPledge { name: name("s0"), nonce: u128::MAX, round: 7 });
    identity.promise = BootstrapPromise { round: 8, pledge };
    identity.lost = Some(LostMembership { cluster: u128::MAX, node: NodeId(2) });
    identity.peers = vec![([127, 0, 0, 1], 8300).into()];
    data.store_identity(&identity).unwrap();
    assert_eq!(data.load_identity(&s1).unwrap().as_ref(), Some(&identity));

    let path = data.path().join("identity");
    let error = data.load_identity(&name("s2")).unwrap_err().to_string();
    assert!(error.contains("--node s1") && error.contains("not to s2"), "{error}");
    // Without the checksum, so that the parser has to find each fault.
    let text = std::fs::read_to_string(&path).unwrap().trim_end().to_owned();
    assert!(text.contains(&"d1".repeat(32)), "{text}");
    for broken in [
        text.replace("\"version\": 1", "\"version\": 2"),
        text.replace("\"nonce\"", "\"once\""),
        text.replace(&"d1".repeat(32), "d1"),
        text[..text.len() / 2].to_owned(),
        String::new(),
    ] {
        assert_ne!(broken, text);
        std::fs::write(&path, broken).unwrap();
        let error = data.load_identity(&s1).unwrap_err().to_string();
        assert!(error.contains(path.to_str().unwrap()), "{error}");
    }
}

#[test]
fn keys_chains_and_the_authority_round_trip() {
    let dir = tempfile::TempDir::new().unwrap();
    let data = data(dir.path());
    assert!(data.load_key().unwrap().is_none());
    assert!(data.load_leaf().unwrap().is_none());
    assert!(data.load_authority().unwrap().is_none());
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Server, 4);
    data.store_key(leaf.key()).unwrap();
    assert!(data.load_leaf().unwrap().is_none(), "a key alone says nothing");
    data.store_chain(leaf.chain()).unwrap();
    data.store_authority(&authority).unwrap();
    let back = data.load_leaf().unwrap().unwrap();
    assert_eq!((back.chain(), back.ends()), (leaf.chain(), leaf.ends()));
    assert_eq!(back.key().digest(), leaf.key().digest());
    assert_eq!(data.load_authority().unwrap().unwrap().root(), authority.root());
    for file in ["agent.key", "agent.chain", "authority"] {
        let path = dir.path().join(file);
        assert_eq!(mode(&path), 0o600, "{file}");
    }
    let names: Vec<_> = std::fs::read_dir(dir.path()).unwrap().collect();
    assert_eq!(names.len(), 3, "nothing staged is left: {names:?}");

    // The chain now belongs to another key.
    data.store_key(&Key::generate().unwrap()).unwrap();
    let error = data.load_leaf().unwrap_err().to_string();
    assert!(error.contains("agent.chain"), "{error}");
    data.forget_keys().unwrap();
    data.forget_keys().unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn wide_file_permissions_are_restricted_again() {
    let dir = tempfile::TempDir::new().unwrap();
    let data = data(dir.path());
    let s1 = name("s1");
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Server, 4);
    data.store_identity(&Identity::new(s1.clone(), 1)).unwrap();
    data.store_key(leaf.key()).unwrap();
    data.store_chain(leaf.chain()).unwrap();
    data.store_authority(&authority).unwrap();
    type Load<'a> = &'a dyn Fn() -> Result<(), IdentityError>;
    let loads: [(&str, Load<'_>); 4] = [
        ("identity", &|| data.load_identity(&s1).map(drop)),
        ("agent.key", &|| data.load_key().map(drop)),
        ("agent.chain", &|| data.load_leaf().map(drop)),
        ("authority", &|| data.load_authority().map(drop)),
    ];
    for (file, load) in loads {
        let path = dir.path().join(file);
        for wide in [0o640, 0o604, 0o610, 0o620, 0o602, 0o601, 0o777] {
            set_mode(&path, wide);
            load().unwrap();
            assert_eq!(mode(&path), 0o600, "{file} was {wide:04o}");
        }
        for narrow in [0o600, 0o400] {
            set_mode(&path, narrow);
            load().unwrap();
        }
    }
    data.store_reset("secret").unwrap();
    let path = data.reset();
    set_mode(&path, 0o640);
    let text = data.load_reset().unwrap_err().to_string();
    assert!(text.contains("0640") && text.contains("chmod 600"), "{text}");
    // A staged file that was left with a wide mode is not reused.
    let staged = dir.path().join("agent.key.new");
    std::fs::write(&staged, "x").unwrap();
    set_mode(&staged, 0o666);
    data.store_key(leaf.key()).unwrap();
    data.load_key().unwrap().unwrap();
}

#[test]
fn no_flipped_bit_and_no_truncation_changes_what_is_loaded() {
    let dir = tempfile::TempDir::new().unwrap();
    let data = data(dir.path());
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Server, 4);
    let identity = Identity::new(name("s1"), 1);
    data.store_identity(&identity).unwrap();
    data.store_key(leaf.key()).unwrap();
    data.store_chain(leaf.chain()).unwrap();
    data.store_authority(&authority).unwrap();
    for file in ["identity", "agent.key", "agent.chain", "authority"] {
        let path = dir.path().join(file);
        let intact = std::fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            for bytes in [&flipped[..], &intact[..at]] {
                // ext4 flushes a file that is truncated and written again, which is slow.
                std::fs::remove_file(&path).unwrap();
                std::fs::write(&path, bytes).unwrap();
                set_mode(&path, 0o600);
                let is_unchanged = match file {
                    "identity" => data.read_identity().map(|read| read.as_ref() == Some(&identity)),
                    "authority" => data.require_authority().map(|_| false),
                    _ => data.require_leaf().map(|read| {
                        // One bit selects another encoding of the same key.
                        read.chain() == leaf.chain() && read.key().public() == leaf.key().public()
                    }),
                };
                match is_unchanged {
                    Ok(is_unchanged) => assert!(is_unchanged, "{file}, byte {at}"),
                    Err(error) => assert!(error.to_string().contains(file), "byte {at}: {error}"),
                }
            }
        }
        std::fs::write(&path, intact).unwrap();
    }
}

#[test]
fn the_parsers_of_earlier_releases_skip_the_checksum() {
    let dir = tempfile::TempDir::new().unwrap();
    let data = data(dir.path());
    let identity = Identity::new(name("s1"), 1);
    data.store_identity(&identity).unwrap();
    let bytes = std::fs::read(data.identity_path()).unwrap();
    assert_eq!(serde_json::from_slice::<Identity>(&bytes).unwrap(), identity);
    let chain = vec![vec![1_u8, 2, 3]];
    data.store_chain(&chain).unwrap();
    let bytes = std::fs::read(dir.path().join("agent.chain")).unwrap();
    assert_eq!(postcard::from_bytes::<Vec<Vec<u8>>>(&bytes[1..]).unwrap(), chain);
}
