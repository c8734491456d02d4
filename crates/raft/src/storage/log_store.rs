//! openraft's log storage over the write-ahead log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::{Instant, sleep};

use remora_lifecycle::run_blocking;
use remora_telemetry::latencies;

use super::log_cache::{self, LogCache};
use super::open::Lock;
use super::wal::{Position, Record, Recovered, Wal};
use crate::network::codec::{self, CodecError, PlainVote};
use crate::types::{Entry, LogId, Types, Vote, log_id, position};

/// Bytes of entries that replication reads at once. A single entry is returned whatever its size.
const READ_AT_ONCE: u64 = 1024 * 1024;
const READ_RETRY: Duration = Duration::from_millis(100);

/// openraft's log storage. Clones are cheap and share one log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    wal: Wal,
    log: RwLock<Log>,
    /// See `LogSizes::cache_bytes`.
    cache_bytes: u64,
    /// The index after the last durable entry.
    durable: Arc<AtomicU64>,
    /// Time until appended entries are durable.
    appends: Histogram,
    /// Released when the log is closed.
    lock: Mutex<Option<Lock>>,
}

/// The state of the log, including what was submitted to the disk and isn't durable yet.
#[derive(Debug)]
struct Log {
    vote: Option<Vote>,
    committed: Option<LogId>,
    entries: LogCache,
}

impl LogStore {
    /// Creates the storage of an open log from the records that were recovered.
    pub fn new(
        wal: Wal,
        recovered: Recovered,
        lock: Lock,
        cache_bytes: u64,
    ) -> Result<LogStore, CodecError> {
        let vote =
            recovered.vote.as_deref().map(|bytes| codec::decode::<PlainVote>("a vote", bytes));
        let mut entries =
            LogCache::after(recovered.purged.map(log_id)).with_evicted(recovered.evicted);
        for (at, bytes) in recovered.entries {
            entries.push(codec::decode_entry(at, bytes)?);
        }
        let durable = Arc::new(AtomicU64::new(entries.next()));
        let vote = vote.transpose()?.map(Vote::from);
        let log = Log { vote, committed: recovered.committed.map(log_id), entries };
        let (log, lock, appends) = (RwLock::new(log), Mutex::new(Some(lock)), latencies());
        Ok(LogStore { shared: Arc::new(Shared { wal, log, cache_bytes, durable, appends, lock }) })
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

    pub fn has_lost_segment(&self) -> bool {
        self.shared.wal.reader().has_lost_segment()
    }

    /// Returns the index of the oldest entry that is kept, or of the next one if none is.
    pub fn first(&self) -> u64 {
        self.read().entries.first()
    }

    /// Returns the index after the last entry, durable or not.
    pub fn next(&self) -> u64 {
        self.read().entries.next()
    }

    /// Returns true if the log is durable up to this entry. openraft assumes so once a later vote
    /// is durable. But on a full disk, votes are written before entries that wait for room.
    pub fn keeps(&self, last: &LogId) -> bool {
        last.index < self.next_durable()
    }

    /// Returns the index after the last durable entry.
    pub fn next_durable(&self) -> u64 {
        self.shared.durable.load(Ordering::Acquire)
    }

    /// Returns the index after the last entry, or `None` if a term later than `term` has begun
    /// here: its leader may truncate entries.
    pub fn next_in(&self, term: u64) -> Option<u64> {
        let log = self.read();
        let over = log.vote.is_some_and(|vote| vote.leader_id().term > term);
        (!over).then(|| log.entries.next())
    }

    /// Returns the last entry that is known to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.read().committed
    }

    /// Returns the last vote of this server, durable or not.
    pub fn vote(&self) -> Option<Vote> {
        self.read().vote
    }

    /// Returns some entries after `index`, or from the start if it is `None`; none at the end of the
    /// log. Only for a log that Raft doesn't run on. Blocks on the disk.
    pub fn after(&self, index: Option<u64>) -> io::Result<Vec<Entry>> {
        let log = &self.read().entries;
        let from = index.map_or(0, |index| index + 1).max(log.first());
        if from >= log.first_cached() {
            return Ok(log.cached(from..u64::MAX).cloned().collect());
        }
        decode(self.shared.wal.reader().read(from..log.first_cached()).map_err(io::Error::other)?)
    }

    #[cfg(test)]
    pub fn cached_len(&self) -> usize {
        self.read().entries.cached(0..u64::MAX).count()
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
        let mut bytes = 0;
        self.read().entries.sizes_before(upto + 1).find_map(|(index, size)| {
            bytes += size;
            (bytes > most).then_some(index)
        })
    }

    /// Returns the entries of a range that the log has, from memory or from the disk. Stops after the
    /// entry with which they reach `max_bytes`.
    async fn entries(&self, mut wanted: Range<u64>, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes < max_bytes {
            let evicted = {
                let log = &self.read().entries;
                if wanted.start < log.first() {
                    // What was read so far has been purged meanwhile.
                    (entries, bytes, wanted.start) = (Vec::new(), 0, log.first());
                }
                let evicted = wanted.start..wanted.end.min(log.first_cached());
                if evicted.is_empty() {
                    take(&mut entries, &mut bytes, max_bytes, log.cached(wanted).cloned());
                    break;
                }
                evicted
            };
            let reader = self.shared.wal.reader();
            let records = match run_blocking(move || reader.read(evicted)).await? {
                Ok(records) => records,
                Err(_) if wanted.start < self.first() => continue,
                // openraft stops for good on any error, and clients can use up the descriptors.
                Err(error) if error.is_transient() => {
                    tracing::debug!(%error, "cannot read the log yet");
                    sleep(READ_RETRY).await;
                    continue;
                }
                Err(error) => return Err(io::Error::other(error)),
            };
            wanted.start += records.len() as u64;
            take(&mut entries, &mut bytes, max_bytes, decode(records)?.into_iter());
        }
        Ok(entries)
    }

    fn read(&self) -> RwLockReadGuard<'_, Log> {
        self.shared.log.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Log> {
        self.shared.log.write()
    }
}

fn decode(records: Vec<(Position, Bytes)>) -> io::Result<Vec<Entry>> {
    let entries = records.into_iter().map(|(at, bytes)| codec::decode_entry(at, bytes));
    entries.collect::<Result<_, _>>().map_err(io::Error::other)
}

/// Appends entries while their total size in `bytes` is below `max_bytes`.
fn take(
    entries: &mut Vec<Entry>,
    bytes: &mut u64,
    max_bytes: u64,
    more: impl Iterator<Item = Entry>,
) {
    entries.extend(more.take_while(|entry| {
        let fits = *bytes < max_bytes;
        *bytes += log_cache::size(entry);
        fits
    }));
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match range.end_bound() {
        Bound::Included(last) => start..last.saturating_add(1),
        Bound::Excluded(end) => start..*end,
        Bound::Unbounded => start..u64::MAX,
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(indexes(&range), u64::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(start..end, READ_AT_ONCE).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.read().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let log = &self.read().entries;
        Ok(LogState { last_purged_log_id: log.purged(), last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let record = Record::Vote(codec::encode(&PlainVote::from(vote)).into());
        // Readers must stop following a leader as soon as the vote is given, durable or not.
        let voted = self.write().vote.replace(*vote);
        debug_assert!(
            voted.is_none_or(|voted| voted.leader_id().term <= vote.leader_id().term),
            "the vote {vote} is older than {voted:?}"
        );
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
        {
            let mut log = self.write();
            // The entries that are committed just now stay, because they are about to be applied.
            let before = std::mem::replace(&mut log.committed, committed).map_or(0, |id| id.index);
            let durable = self.shared.durable.load(Ordering::Acquire);
            log.entries.evict(before.min(durable), self.shared.cache_bytes);
        }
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
                log.entries.push(entry);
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
        debug_assert!(self.committed().is_none_or(|id| id.index < next), "a commit is truncated");
        self.write().entries.truncate(next);
        self.shared.wal.commit(vec![Record::Truncate(last.as_ref().map(position))]).await?;
        self.shared.durable.fetch_min(next, Ordering::AcqRel);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.write().entries.purge(upto);
        // A snapshot from the leader replaces these entries, and is on disk, too.
        self.shared.durable.fetch_max(upto.index + 1, Ordering::AcqRel);
        self.shared.wal.submit_lazily(vec![Record::Purge(position(&upto))]);
        Ok(())
    }
}
