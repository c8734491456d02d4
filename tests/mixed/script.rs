//! Generates a script from a seed: steps on few keys, so that they interact.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

pub const KEYS: [&str; 5] = ["a", "a/1", "a/2", "b", "b/1"];
const PREFIXES: [&str; 4] = ["a", "a/", "b", "z"];
const VALUES: [&str; 4] = ["", "1", "2", "3"];
const STEPS: usize = 150;

/// A revision in a request. The player fills in the number.
#[derive(Debug, Clone, Copy)]
pub enum RevisionRef {
    Zero,
    /// The revision at which the key was last changed.
    Current,
    Another,
}

/// Identifies a session or a lease by how many were created after it.
pub type NthLatest = usize;

/// The arguments of a put of Consul's API.
#[derive(Debug, Clone)]
pub struct Put {
    pub key: &'static str,
    pub value: &'static str,
    pub flags: u64,
}

/// The variant of a put, in `/v1/kv` or in an operation of `/v1/txn`.
#[derive(Debug, Clone, Copy)]
pub enum PutKind {
    Plain,
    Cas(RevisionRef),
    Acquire(NthLatest),
    Release(NthLatest),
}

/// An operation of `/v1/txn`.
#[derive(Debug, Clone)]
pub enum Op {
    Put(Put, PutKind),
    Get(&'static str),
    GetOrEmpty(&'static str),
    GetTree(&'static str),
    Delete(&'static str),
    DeleteCas(&'static str, RevisionRef),
    DeleteTree(&'static str),
    CheckIndex(&'static str, RevisionRef),
    CheckSession(&'static str, NthLatest),
    CheckAbsent(&'static str),
    /// Sets the check that external sessions depend on.
    SetCheck(bool),
    /// Removes the external node, and that check with it.
    RemoveNode,
}

/// A write of etcd's API, alone or in a transaction.
#[derive(Debug, Clone)]
pub enum EtcdOp {
    Put {
        key: &'static str,
        value: &'static str,
        lease: Option<NthLatest>,
        keeps: KeptField,
    },
    /// Deletes the key, or all keys that start with it.
    Delete {
        key: &'static str,
        tree: bool,
    },
}

/// The field that an etcd put keeps, by `ignore_value` or `ignore_lease`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptField {
    Nothing,
    Value,
    Lease,
}

/// One request of a script, or a wait.
#[derive(Debug, Clone)]
pub enum Step {
    Kv(Put, PutKind),
    KvDelete(&'static str, Option<RevisionRef>),
    KvDeleteTree(&'static str),
    Txn(Vec<Op>),
    /// `ttl` and `delay` are in seconds. An `external` session depends on the check on the external
    /// node.
    SessionCreate {
        ttl: Option<u64>,
        delay: u64,
        deletes: bool,
        external: bool,
    },
    SessionRenew(NthLatest),
    SessionDestroy(NthLatest),
    Etcd(EtcdOp),
    /// Runs `yes` if the key was last changed at that revision, else `no`.
    EtcdTxn {
        key: &'static str,
        at: RevisionRef,
        yes: Vec<EtcdOp>,
        no: Vec<EtcdOp>,
    },
    Grant {
        ttl: u64,
    },
    KeepAlive(NthLatest),
    Revoke(NthLatest),
    /// Registers the external node with its check, which passes or is critical.
    SetCheck(bool),
    RemoveNode,
    /// The time in tenths of a second.
    Wait(u64),
}

struct Generator(SmallRng);

pub fn generate(seed: u64) -> Vec<Step> {
    let mut generator = Generator(SmallRng::seed_from_u64(seed));
    let mut steps = vec![Step::SetCheck(true)];
    steps.extend((0..STEPS).map(|_| generator.step()));
    steps
}

impl Generator {
    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        *of.choose(&mut self.0).unwrap()
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    fn key(&mut self) -> &'static str {
        self.one(&KEYS)
    }

    fn back(&mut self) -> NthLatest {
        self.0.random_range(0..4)
    }

    fn at(&mut self) -> RevisionRef {
        self.one(&[
            RevisionRef::Zero,
            RevisionRef::Current,
            RevisionRef::Current,
            RevisionRef::Another,
        ])
    }

    fn put(&mut self) -> Put {
        let flags = self.0.random_range(0..2);
        Put { key: self.key(), value: self.one(&VALUES), flags }
    }

    fn how(&mut self) -> PutKind {
        match self.0.random_range(0..10) {
            0..3 => PutKind::Plain,
            3..5 => PutKind::Cas(self.at()),
            5..8 => PutKind::Acquire(self.back()),
            _ => PutKind::Release(self.back()),
        }
    }

    fn step(&mut self) -> Step {
        match self.0.random_range(0..100) {
            0..22 => Step::Kv(self.put(), self.how()),
            22..25 => Step::KvDelete(self.key(), None),
            25..27 => Step::KvDelete(self.key(), Some(self.at())),
            27..29 => Step::KvDeleteTree(self.one(&PREFIXES)),
            29..47 => {
                let count = self.0.random_range(1..6);
                Step::Txn((0..count).map(|_| self.op()).collect())
            }
            47..57 => Step::SessionCreate {
                ttl: self.one(&[None, Some(10), Some(15)]),
                delay: self.one(&[0, 5, 15]),
                deletes: self.chance(30),
                external: self.chance(40),
            },
            57..60 => Step::SessionRenew(self.back()),
            60..63 => Step::SessionDestroy(self.back()),
            63..73 => Step::Etcd(self.etcd_put()),
            73..76 => Step::Etcd(EtcdOp::Delete { key: self.key(), tree: self.chance(30) }),
            76..82 => Step::EtcdTxn {
                key: self.key(),
                at: self.at(),
                yes: self.branch(),
                no: self.branch(),
            },
            82..86 => Step::Grant { ttl: self.one(&[3, 8, 20]) },
            86..88 => Step::KeepAlive(self.back()),
            88..90 => Step::Revoke(self.back()),
            90..93 => Step::SetCheck(self.chance(60)),
            93..94 => Step::RemoveNode,
            _ => Step::Wait(self.0.random_range(1..90)),
        }
    }

    fn op(&mut self) -> Op {
        match self.0.random_range(0..40) {
            0..16 => Op::Put(self.put(), self.how()),
            16..19 => Op::Get(self.key()),
            19..21 => Op::GetOrEmpty(self.key()),
            21..23 => Op::GetTree(self.one(&PREFIXES)),
            23..28 => Op::Delete(self.key()),
            28..30 => Op::DeleteCas(self.key(), self.at()),
            30..31 => Op::DeleteTree(self.one(&PREFIXES)),
            31..33 => Op::CheckIndex(self.key(), self.at()),
            33..34 => Op::CheckSession(self.key(), self.back()),
            34..36 => Op::CheckAbsent(self.key()),
            36..39 => Op::SetCheck(self.chance(70)),
            _ => Op::RemoveNode,
        }
    }

    fn etcd_put(&mut self) -> EtcdOp {
        EtcdOp::Put {
            key: self.key(),
            value: self.one(&VALUES),
            lease: self.chance(50).then(|| self.back()),
            keeps: self.one(&[
                KeptField::Nothing,
                KeptField::Nothing,
                KeptField::Value,
                KeptField::Lease,
            ]),
        }
    }

    /// Returns operations on different keys: etcd rejects a transaction that writes a key twice.
    fn branch(&mut self) -> Vec<EtcdOp> {
        let first = EtcdOp::Put {
            key: "a/1",
            value: self.one(&VALUES),
            lease: self.chance(30).then(|| self.back()),
            keeps: KeptField::Nothing,
        };
        let second = EtcdOp::Delete { key: self.one(&["b", "b/1", "a/2"]), tree: false };
        match self.0.random_range(0..3) {
            0 => vec![first],
            1 => vec![second],
            _ => vec![first, second],
        }
    }
}
