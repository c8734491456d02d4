//! The writer task: group commit.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use remora_lifecycle::Worker;
use remora_lifecycle::disk::Disk;
use remora_telemetry::latencies;

use super::entry_reader::EntryReader;
use super::error::WalError;
use super::record::Record;
use super::replay::Recovered;
use super::segment_writer::SegmentWriter;

/// Size of a batch in bytes after which no more operations are added to it.
const BATCH: usize = 4 * 1024 * 1024;
/// How long a record that no caller waits for may stay in the queue.
const LAZY: Duration = Duration::from_millis(50);
/// Interval of the retries on a full disk.
const FULL_RETRY: Duration = Duration::from_secs(1);
/// A write that takes this long has outlasted the leader's wait for its acknowledgment.
const HUNG_AFTER: Duration = Duration::from_secs(3);
/// The disk is slow if this many writes in a row take this long. A single one may meet a snapshot.
const SLOW_WRITES: u64 = 3;
const SLOW_WRITE: Duration = Duration::from_millis(500);

/// Called once with the result, when the records are durable or have failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Operation {
    records: Vec<Record>,
    /// `None` if no caller waits. The records may then be written with the next batch.
    done: Option<Done>,
}

/// Stores the index that the log has durably reached, outside of the log.
pub struct DurableIndexStore {
    /// The index that was stored last.
    pub known: u64,
    /// Makes an index durable. Called from the writer's thread.
    pub keep: Box<dyn FnMut(u64) -> io::Result<()> + Send>,
    /// True after a failure, so that the warning is logged once and not with every batch.
    pub failing: bool,
}

impl DurableIndexStore {
    fn none() -> DurableIndexStore {
        DurableIndexStore { known: u64::MAX, keep: Box::new(|_| Ok(())), failing: false }
    }

    /// Stores a new floor, if one is due. A failure is retried with the next batch. It is no reason
    /// for the log to fail: a floor that is too low is merely less useful.
    fn follow(&mut self, journal: &mut SegmentWriter) {
        let Some(floor) = journal.floor_due(self.known) else { return };
        match (self.keep)(floor) {
            Ok(()) => {
                self.known = floor;
                journal.floor_kept();
                self.failing = false;
            }
            Err(error) => {
                if !std::mem::replace(&mut self.failing, true) {
                    tracing::warn!(%error, floor, "cannot save the log's position");
                }
            }
        }
    }
}

/// Fill level of the log, for callers that decide what may still be written.
#[derive(Debug)]
pub struct FillLevel {
    short: AtomicBool,
    /// Bytes that certainly find room while there is no next segment.
    room: AtomicU64,
    /// The same for entries that may use the reserve.
    room_with_reserve: AtomicU64,
    /// Bytes of the disk that new segments must leave free.
    reserved: Arc<AtomicU64>,
    has_grown: Notify,
    /// Bytes that were submitted and are not written yet.
    queued: AtomicU64,
    written: AtomicU64,
    /// Duration of the disk's syncs.
    syncs: Histogram,
    /// When the write in progress began.
    writing_since: Mutex<Option<Instant>>,
    /// The slow writes since the last quick one.
    slow_writes: AtomicU64,
}

impl Default for FillLevel {
    fn default() -> FillLevel {
        FillLevel {
            short: AtomicBool::default(),
            room: AtomicU64::default(),
            room_with_reserve: AtomicU64::default(),
            reserved: Arc::default(),
            has_grown: Notify::new(),
            queued: AtomicU64::default(),
            written: AtomicU64::default(),
            syncs: latencies(),
            writing_since: Mutex::default(),
            slow_writes: AtomicU64::default(),
        }
    }
}

/// Upper bound of a record's size without its payload.
const OVERHEAD: u64 = 64;

impl FillLevel {
    /// Returns true if there is no next segment. The current one may still have room.
    pub fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Returns true if a record of this size might find no room, as there is no next segment.
    pub fn refuses(&self, bytes: usize) -> bool {
        self.exceeds(&self.room, bytes)
    }

    /// Like `refuses`, for an entry that may free space.
    pub fn refuses_with_reserve(&self, bytes: usize) -> bool {
        self.exceeds(&self.room_with_reserve, bytes)
    }

    /// Keeps new segments out of this many bytes of the disk.
    pub fn reserve(&self, bytes: u64) {
        self.reserved.store(bytes, Ordering::Relaxed);
    }

    /// Returns whenever the log has grown by another few megabytes.
    pub async fn until_grown(&self) {
        self.has_grown.notified().await;
    }

    fn exceeds(&self, room: &AtomicU64, bytes: usize) -> bool {
        let wanted = self.queued.load(Ordering::Relaxed) + bytes as u64 + OVERHEAD;
        self.is_short() && wanted > room.load(Ordering::Relaxed)
    }

    /// Returns how long the disk has not completed a write, if that is so long that it counts as
    /// hung.
    pub fn hung_for(&self) -> Option<Duration> {
        self.writing_since.lock().map(|since| since.elapsed()).filter(|time| *time >= HUNG_AFTER)
    }

    pub fn is_slow(&self) -> bool {
        self.slow_writes.load(Ordering::Relaxed) >= SLOW_WRITES
    }

    fn end_write(&self) {
        if self.writing_since.lock().take().is_some_and(|since| since.elapsed() >= SLOW_WRITE) {
            self.slow_writes.fetch_add(1, Ordering::Relaxed);
        } else {
            self.slow_writes.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the bytes written since the log was opened, and those that were added by `count`.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Counts written bytes, also those from before the log was opened.
    pub fn count(&self, bytes: u64) {
        let before = self.written.fetch_add(bytes, Ordering::Relaxed);
        if before % BATCH as u64 + bytes >= BATCH as u64 {
            self.has_grown.notify_one();
        }
    }

    /// Returns a histogram of the duration of syncs, in seconds.
    pub fn syncs(&self) -> Histogram {
        self.syncs.clone()
    }

    fn update(&self, journal: &SegmentWriter) {
        self.room.store(journal.room() as u64, Ordering::Relaxed);
        self.room_with_reserve.store(journal.room_with_reserve() as u64, Ordering::Relaxed);
        self.short.store(journal.is_short(), Ordering::Relaxed);
    }

    /// Marks the log as full: there is no room even for the records that were submitted.
    fn mark_full(&self) {
        self.room.store(0, Ordering::Relaxed);
        self.room_with_reserve.store(0, Ordering::Relaxed);
        self.short.store(true, Ordering::Relaxed);
    }
}

impl Writer {
    /// Queues an operation behind all earlier ones. Returns it if the writer has ended.
    fn send(&self, operation: Operation) -> Option<Operation> {
        let mut lazy = self.lazy.lock();
        if operation.done.is_none() && lazy.is_polled {
            match &mut lazy.operation {
                Some(earlier) => earlier.records.extend(operation.records),
                None => lazy.operation = Some(operation),
            }
            return None;
        }
        if let Some(earlier) = lazy.operation.take() {
            let _ = self.queue.send(earlier);
        }
        self.queue.send(operation).err().map(|refused| refused.0)
    }
}

/// The open log. Dropping it writes what is queued and waits for the writer to end.
pub struct Wal {
    open: Mutex<Option<Writer>>,
    pressure: Arc<FillLevel>,
    reader: EntryReader,
}

/// Records that no caller waits for. While the writer is active they wait here, because waking its
/// thread for them would cost as much as waking it for an append.
#[derive(Default)]
struct LazyRecords {
    operation: Option<Operation>,
    /// True if the writer comes for the records within `LAZY`, without being woken.
    is_polled: bool,
}

struct Writer {
    queue: UnboundedSender<Operation>,
    lazy: Arc<Mutex<LazyRecords>>,
    worker: Worker,
}

impl Wal {
    /// Opens the log in `dir`, which must exist. Segments have `segment_size` bytes.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_size: usize,
    ) -> Result<(Wal, Recovered), WalError> {
        Wal::open_with(disk, dir, segment_size, DurableIndexStore::none())
    }

    /// Opens the log like [`Wal::open`], and also stores how far it has come.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_size: usize,
        floors: DurableIndexStore,
    ) -> Result<(Wal, Recovered), WalError> {
        let (journal, recovered) = SegmentWriter::open(disk, dir, segment_size)?;
        // Unbounded, because proposals and appends in flight have limits of their own.
        let (queue, operations) = unbounded_channel();
        let pressure = Arc::new(FillLevel { reserved: journal.reserved(), ..FillLevel::default() });
        let reader = journal.reader();
        let commits = GroupCommit::new(journal, floors, operations, pressure.clone());
        let lazy = commits.lazy.clone();
        let worker = Worker::start("wal", commits.run())
            .map_err(WalError::io("start the writer of", dir))?;
        let open = Mutex::new(Some(Writer { queue, lazy, worker }));
        Ok((Wal { open, pressure, reader }, recovered))
    }

    /// Queues records, and calls `done` with the result. Operations complete in the order of the
    /// queue, but votes go ahead of others on a full disk.
    pub fn submit(&self, records: Vec<Record>, done: Done) {
        self.send(Operation { records, done: Some(done) });
    }

    /// Queues records that may become durable later: with the next batch, or after a short delay.
    pub fn submit_lazily(&self, records: Vec<Record>) {
        self.send(Operation { records, done: None });
    }

    /// Queues records, and returns when they are durable.
    pub async fn commit(&self, records: Vec<Record>) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.submit(records, Box::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or_else(|_| Err(closed()))
    }

    pub fn reader(&self) -> EntryReader {
        self.reader.clone()
    }

    pub fn pressure(&self) -> Arc<FillLevel> {
        self.pressure.clone()
    }

    /// Writes what is queued, and waits for the writer to end. Later operations fail.
    pub fn close(&self) {
        let writer = self.open.lock().take();
        if let Some(Writer { queue, lazy, worker }) = writer {
            if let Some(last) = lazy.lock().operation.take() {
                let _ = queue.send(last);
            }
            drop(queue);
            worker.join();
        }
    }

    fn send(&self, operation: Operation) {
        self.pressure.queued.fetch_add(size(&operation) as u64, Ordering::Relaxed);
        let refused = match self.open.lock().as_ref() {
            Some(writer) => writer.send(operation),
            None => Some(operation),
        };
        if let Some(Operation { done: Some(done), .. }) = refused {
            done(Err(closed()));
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

/// The state of the writer's thread.
struct GroupCommit {
    journal: SegmentWriter,
    floors: DurableIndexStore,
    operations: UnboundedReceiver<Operation>,
    lazy: Arc<Mutex<LazyRecords>>,
    /// Operations that were taken from the queue while the disk was full, and are not written yet.
    deferred: VecDeque<Operation>,
    pressure: Arc<FillLevel>,
}

impl GroupCommit {
    fn new(
        journal: SegmentWriter,
        floors: DurableIndexStore,
        operations: UnboundedReceiver<Operation>,
        pressure: Arc<FillLevel>,
    ) -> GroupCommit {
        GroupCommit {
            journal,
            floors,
            operations,
            lazy: Arc::default(),
            deferred: VecDeque::new(),
            pressure,
        }
    }

    async fn run(mut self) {
        while let Some(mut batch) = self.next_batch().await {
            if let Err(error) = self.commit(&mut batch).await {
                return self.fail(&error, batch).await;
            }
        }
    }

    /// Writes a batch. If the disk is full, waits until it has room. The operations were submitted
    /// before that was known, and must not stop this node. Votes are written meanwhile, into the
    /// reserve. They may go ahead, because no waiting operation was acknowledged.
    async fn commit(&mut self, batch: &mut Vec<Operation>) -> Result<(), WalError> {
        loop {
            *self.pressure.writing_since.lock() = Some(Instant::now());
            let written = self.write(batch, FillLevel::update).await;
            self.pressure.end_write();
            match written {
                Err(error) if error.is_full() => self.wait(batch, error).await?,
                written => return written,
            }
            if batch.is_empty() {
                return Ok(());
            }
        }
    }

    /// Makes operations durable, updates the fill level, and then calls the waiting callers back.
    async fn write(
        &mut self,
        batch: &mut Vec<Operation>,
        update: fn(&FillLevel, &SegmentWriter),
    ) -> Result<(), WalError> {
        let records = batch.iter().flat_map(|operation| operation.records.iter().cloned());
        let bytes = self.journal.write(&records.collect::<Vec<_>>())?;
        let latency = self.journal.latency();
        if !latency.is_zero() {
            sleep(latency).await;
        }
        let begun = Instant::now();
        self.journal.sync()?;
        self.pressure.syncs.observe(begun.elapsed().as_secs_f64());
        let queued: usize = batch.iter().map(size).sum();
        self.pressure.queued.fetch_sub(queued as u64, Ordering::Relaxed);
        self.pressure.count(bytes as u64);
        update(&self.pressure, &self.journal);
        self.floors.follow(&mut self.journal);
        let waiting = batch.drain(..).filter_map(|operation| operation.done);
        waiting.for_each(|done| done(Ok(())));
        Ok(())
    }

    /// Writes the votes of a batch, and receives one more operation for those that wait.
    async fn wait(&mut self, batch: &mut Vec<Operation>, error: WalError) -> Result<(), WalError> {
        let (mut votes, rest): (Vec<_>, Vec<_>) =
            batch.drain(..).partition(|operation| self.may_go_ahead(operation));
        *batch = rest;
        // Set before the votes are acknowledged: the disk is full, though it has room for them.
        self.pressure.mark_full();
        if !votes.is_empty()
            && let Err(error) = self.write(&mut votes, |pressure, _| pressure.mark_full()).await
        {
            votes.append(batch);
            *batch = votes;
            if !error.is_full() {
                return Err(error);
            }
        }
        match timeout(FULL_RETRY, self.operations.recv()).await {
            Ok(Some(operation)) if self.may_go_ahead(&operation) => batch.push(operation),
            Ok(Some(operation)) => self.deferred.push_back(operation),
            Ok(None) => return Err(error),
            Err(_) => self.journal.retry_spare(),
        }
        Ok(())
    }

    fn may_go_ahead(&self, operation: &Operation) -> bool {
        let mut records = operation.records.iter();
        records.all(|record| matches!(record, Record::Vote(_)))
            && self.journal.fits(&operation.records)
    }

    /// Fails every operation from now on. After a failed write or sync, the content of the disk is
    /// unknown, so nothing may be acknowledged any more.
    async fn fail(mut self, error: &WalError, batch: Vec<Operation>) {
        tracing::error!(%error, "write-ahead log failed: this server stops");
        let text = error.to_string();
        let failed = || Err(io::Error::new(error.kind(), text.clone()));
        let waiting = batch.into_iter().chain(self.deferred);
        waiting.filter_map(|operation| operation.done).for_each(|done| done(failed()));
        while let Some(operation) = self.operations.recv().await {
            operation.done.into_iter().for_each(|done| done(failed()));
        }
    }

    /// Returns the queued operations up to a limit, or `None` once the log is closed.
    async fn next_batch(&mut self) -> Option<Vec<Operation>> {
        let mut batch = Vec::new();
        if self.deferred.is_empty() {
            batch.extend(self.next_soon().await);
        }
        if batch.is_empty() {
            batch.push(self.first().await?);
            if self.deferred.is_empty() && batch.iter().all(|operation| operation.done.is_none()) {
                batch.extend(self.next_soon().await);
            }
        }
        let mut bytes: usize = batch.iter().map(size).sum();
        while bytes < BATCH {
            let deferred = self.deferred.pop_front();
            let Some(operation) = deferred.or_else(|| self.operations.try_recv().ok()) else {
                break;
            };
            bytes += size(&operation);
            batch.push(operation);
        }
        Some(batch)
    }

    /// Returns the next operation within `LAZY`, or else the lazy records of that time.
    async fn next_soon(&mut self) -> Option<Operation> {
        self.lazy.lock().is_polled = true;
        let next = timeout(LAZY, self.operations.recv()).await;
        let mut lazy = self.lazy.lock();
        // The queue comes first, because its operations are older.
        let next = next.ok().flatten().or_else(|| self.operations.try_recv().ok());
        let next = next.or_else(|| lazy.operation.take());
        lazy.is_polled = next.is_some();
        next
    }

    async fn first(&mut self) -> Option<Operation> {
        loop {
            if let Some(operation) = self.deferred.pop_front() {
                return Some(operation);
            }
            if !self.pressure.is_short() {
                return self.operations.recv().await;
            }
            match timeout(FULL_RETRY, self.operations.recv()).await {
                Ok(operation) => return operation,
                Err(_) => {
                    self.journal.retry_spare();
                    self.pressure.update(&self.journal);
                }
            }
        }
    }
}

fn size(operation: &Operation) -> usize {
    operation.records.iter().map(Record::size).sum()
}
