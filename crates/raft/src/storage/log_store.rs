//! openraft's log storage over the write-ahead log.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use remora_telemetry::latencies;

use super::open::Lock;
use super::wal::{Record, Recovered, Wal};
use crate::network::codec::{self, CodecError, PlainVote};
use crate::types::{Entry, LogId, Types, Vote, log_id, position};

/// Bytes of entries that replication reads at once. A single entry is returned whatever its size.
const READ_AT_ONCE: u64 = 1024 * 1024;

/// openraft's log storage. Clones are cheap and share one log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    wal: Wal,
    log: RwLock<Log>,
    /// The index after the last durable entry.
    durable: Arc<AtomicU64>,
    /// Time until appended entries are durable.
    appends: Histogram,
    /// Released when the log is closed.
    lock: Mutex<Option<Lock>>,
}

/// The log with every entry that was submitted to the disk, durable or not.
#[derive(Debug, Default)]
struct Log {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// Consecutive entries that follow `purged`.
    entries: VecDeque<Entry>,
}

impl Log {
    /// Returns the index of the first entry that is kept, or of the next one if none is.
    fn first(&self) -> u64 {
        match self.entries.front() {
            Some(first) => first.log_id.index,
            None => self.purged.as_ref().map_or(0, |purged| purged.index + 1),
        }
    }

    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    fn next(&self) -> u64 {
        self.last().map_or(0, |last| last.index + 1)
    }

    /// Returns the number of kept entries before `index`.
    fn offset(&self, index: u64) -> usize {
        let offset = usize::try_from(index.saturating_sub(self.first())).unwrap_or(usize::MAX);
        offset.min(self.entries.len())
    }

    fn range(&self, range: &impl RangeBounds<u64>) -> impl Iterator<Item = &Entry> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let (start, end) = (self.offset(start), self.offset(end));
        self.entries.range(start..end.max(start))
    }
}

impl LogStore {
    /// Creates the storage of an open log from the records that were recovered.
    pub fn new(wal: Wal, recovered: Recovered, lock: Lock) -> Result<LogStore, CodecError> {
        let vote =
            recovered.vote.as_deref().map(|bytes| codec::decode::<PlainVote>("a vote", bytes));
        let entries = recovered.entries.iter().map(|(at, bytes)| codec::decode_entry(*at, bytes));
        let log = Log {
            vote: vote.transpose()?.map(Vote::from),
            committed: recovered.committed.map(log_id),
            purged: recovered.purged.map(log_id),
            entries: entries.collect::<Result<_, _>>()?,
        };
        let durable = Arc::new(AtomicU64::new(log.next()));
        let (log, lock) = (RwLock::new(log), Mutex::new(Some(lock)));
        let appends = latencies();
        Ok(LogStore { shared: Arc::new(Shared { wal, log, durable, appends, lock }) })
    }

    /// Returns a histogram of the time until appended entries are durable, in seconds.
    pub fn appends(&self) -> Histogram {
        self.shared.appends.clone()
    }

    /// Writes what is queued and unlocks the directory. Nothing can be written afterwards.
    pub fn close(&self) {
        self.shared.wal.close();
        self.shared.lock.lock().take();
    }

    /// Returns the index of the oldest entry that is kept, or of the next one if none is.
    pub fn first(&self) -> u64 {
        self.read().first()
    }

    /// Returns the index after the last entry, durable or not.
    pub fn next(&self) -> u64 {
        self.read().next()
    }

    /// Returns true if the log is durable up to this entry. openraft assumes so once a later vote
    /// is durable. But on a full disk, votes are written before entries that wait for room.
    pub fn keeps(&self, last: &LogId) -> bool {
        last.index < self.shared.durable.load(Ordering::Acquire)
    }

    /// Returns the index after the last entry, or `None` if a term later than `term` has begun
    /// here: its leader may truncate entries.
    pub fn next_in(&self, term: u64) -> Option<u64> {
        let log = self.read();
        let over = log.vote.is_some_and(|vote| vote.leader_id().term > term);
        (!over).then(|| log.next())
    }

    /// Returns the last entry that is known to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.read().committed
    }

    /// Returns the last vote of this server, durable or not.
    pub fn vote(&self) -> Option<Vote> {
        self.read().vote
    }

    /// Returns the entries after `index`, or all of them if it is `None`.
    pub fn after(&self, index: Option<u64>) -> Vec<Entry> {
        let from = index.map_or(0, |index| index + 1);
        self.read().range(&(from..)).cloned().collect()
    }

    /// Restarts the log after `at`, the last entry of a snapshot, in one durable step.
    pub async fn begin_at(&self, at: LogId, vote: Vote) -> io::Result<()> {
        let vote = Record::Vote(codec::encode(&PlainVote::from(&vote)).into());
        let at = position(&at);
        let records = vec![vote, Record::Purge(at), Record::Committed(Some(at))];
        self.shared.wal.commit(records).await
    }

    /// Returns the index up to which to purge so that the remaining entries, up to `upto`, have at
    /// most `most` bytes. Returns `None` if they have no more than that.
    pub fn excess(&self, upto: u64, most: u64) -> Option<u64> {
        let log = self.read();
        let mut bytes = 0;
        let upto = ..=upto;
        let tail = log.range(&upto);
        // Collected, as the range cannot be iterated in reverse.
        let tail: Vec<(u64, u64)> = tail.map(|entry| (entry.log_id.index, size(entry))).collect();
        tail.into_iter().rev().find_map(|(index, size)| {
            bytes += size;
            (bytes > most).then_some(index)
        })
    }

    fn read(&self) -> RwLockReadGuard<'_, Log> {
        self.shared.log.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Log> {
        self.shared.log.write()
    }
}

/// Returns the size of an entry's command in bytes.
fn size(entry: &Entry) -> u64 {
    match &entry.payload {
        openraft::EntryPayload::Normal(logged) => logged.0.len() as u64,
        _ => 0,
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read().range(&range).cloned().collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut bytes = 0;
        let log = self.read();
        let range = start..end;
        let few = log.range(&range).take_while(|entry| {
            let fits = bytes < READ_AT_ONCE;
            bytes += size(entry);
            fits
        });
        Ok(few.cloned().collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.read().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let log = self.read();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let record = Record::Vote(codec::encode(&PlainVote::from(vote)).into());
        // Readers must stop following a leader as soon as the vote is given, durable or not.
        let voted = self.write().vote.replace(*vote);
        if voted.is_some_and(|voted| voted.leader_id() == vote.leader_id()) {
            // The vote for this candidate is already durable. Only the fact that a quorum has
            // elected it is new. That is no promise of this server, so a slow disk need not delay
            // the new leader's first requests.
            self.shared.wal.submit_lazily(vec![record]);
            return Ok(());
        }
        self.shared.wal.commit(vec![record]).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.write().committed = committed;
        let record = Record::Committed(committed.as_ref().map(position));
        self.shared.wal.submit_lazily(vec![record]);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut log = self.write();
            for entry in entries {
                let payload = codec::encode_payload(&entry.payload);
                records.push(Record::Entry(position(&entry.log_id), payload));
                log.entries.push_back(entry);
            }
        }
        let (durable, next) = (self.shared.durable.clone(), self.next());
        let (appends, begun) = (self.shared.appends.clone(), Instant::now());
        let done = move |result: io::Result<()>| {
            if result.is_ok() {
                durable.store(next, Ordering::Release);
                appends.observe(begun.elapsed().as_secs_f64());
            }
            callback.io_completed(result);
        };
        self.shared.wal.submit(records, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let next = last.as_ref().map_or(0, |last| last.index + 1);
        {
            let mut log = self.write();
            let keep = log.offset(next);
            log.entries.truncate(keep);
        }
        self.shared.wal.commit(vec![Record::Truncate(last.as_ref().map(position))]).await?;
        self.shared.durable.fetch_min(next, Ordering::AcqRel);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut log = self.write();
            let drop = log.offset(upto.index + 1);
            log.entries.drain(..drop);
            log.purged = log.purged.max(Some(upto));
        }
        // A snapshot from the leader replaces these entries, and is on disk, too.
        self.shared.durable.fetch_max(upto.index + 1, Ordering::AcqRel);
        self.shared.wal.submit_lazily(vec![Record::Purge(position(&upto))]);
        Ok(())
    }
}
