//! Backups, and the snapshot format inside them. Checksums are repaired, so that damage reaches
//! the code behind them.

use remora_state::{BackupError, BackupReader, SnapshotScope, State, backup_end};

use super::sample_state::STATE;
use super::{SEPARATOR, Target, piece_size, split_parts};

pub const BACKUP: Target =
    Target { name: "backup", run: read_backup, seeds: backup_seeds, words: "rmrbend\0" };

pub const SNAPSHOT: Target =
    Target { name: "snapshot", run: load_snapshot, seeds: snapshot_seeds, words: "" };

const RELEASED: &[u8] = include_bytes!("../../tests/fixtures/released-1/backup.snap");
/// The magic bytes and the version of a snapshot.
const SNAPSHOT_START: &[u8] = b"rmrsnap\0\x01\0\0\0";
const END_SECTION: u8 = 255;

fn read_backup(input: &[u8]) -> Option<()> {
    _ = backup_end(input);
    _ = restore(input, piece_size(input));
    let mut file = input.to_vec();
    repair_checksums(&mut file)?;
    restore(&file, file.len()).ok().map(drop)
}

fn repair_checksums(file: &mut [u8]) -> Option<()> {
    let head_len = u32::from_le_bytes(*file.get(12..)?.first_chunk()?) as usize;
    let head_crc = crc32fast::hash(file.get(20..20 + head_len)?);
    file[16..20].copy_from_slice(&head_crc.to_le_bytes());
    let (content, crc) = file.split_last_chunk_mut()?;
    *crc = crc32fast::hash(content).to_le_bytes();
    Some(())
}

pub fn restore(file: &[u8], piece: usize) -> Result<State, BackupError> {
    let mut reader = BackupReader::default();
    file.chunks(piece).try_for_each(|piece| reader.push(piece))?;
    reader.finish().map(|(_, state)| state)
}

/// Loads a snapshot with a section for each part of the input: its kind, then its rows.
fn load_snapshot(input: &[u8]) -> Option<()> {
    let mut snapshot = SNAPSHOT_START.to_vec();
    let mut count = 0_u64;
    for (kind, rows) in split_parts(input).into_iter().filter_map(<[u8]>::split_first) {
        push_section(&mut snapshot, *kind, rows);
        count += 1;
    }
    push_section(&mut snapshot, END_SECTION, &postcard::to_vec(&count).unwrap());
    check_reload(&State::decode(&snapshot, SnapshotScope::Server).ok()?);
    Some(())
}

/// Checks that a server with this state can start from its own snapshot, and returns that.
pub fn check_reload(state: &State) -> State {
    let saved = state.encode(SnapshotScope::Server);
    State::decode(&saved, SnapshotScope::Server).expect("a state's own snapshot is rejected")
}

fn push_section(snapshot: &mut Vec<u8>, kind: u8, rows: &[u8]) {
    let len = u32::try_from(rows.len()).unwrap().to_le_bytes();
    let head = [&[kind], len.as_slice()].concat();
    let crc = crc32fast::hash(&[head.as_slice(), rows].concat());
    snapshot.extend(head);
    snapshot.extend(crc.to_le_bytes());
    snapshot.extend(rows);
}

fn backup_seeds() -> Vec<Vec<u8>> {
    let mut sample = Vec::new();
    STATE.back_up(&mut sample).unwrap();
    vec![sample, RELEASED.to_vec()]
}

fn snapshot_seeds() -> Vec<Vec<u8>> {
    let seed = |backup: &Vec<u8>| {
        let snapshot = restore(backup, backup.len()).unwrap().encode(SnapshotScope::Server);
        let mut rest = &snapshot[SNAPSHOT_START.len()..];
        let mut parts = Vec::new();
        while rest[0] != END_SECTION {
            let len = u32::from_le_bytes(*rest[1..].first_chunk().unwrap()) as usize;
            parts.push([&rest[..1], &rest[9..9 + len]].concat());
            rest = &rest[9 + len..];
        }
        parts.join(SEPARATOR)
    };
    backup_seeds().iter().map(seed).collect()
}
