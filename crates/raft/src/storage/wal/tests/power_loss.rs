//! Power loss at any moment: every acknowledged entry is recovered, and at most one batch more.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{DiskFault, SimDisk};

/// Returns a random batch that can follow the present log.
fn batch(random: &mut StdRng, log: &Recovered) -> Vec<Record> {
    let mut after = log.clone();
    let mut records = Vec::new();
    for _ in 0..random.random_range(1..4) {
        let last = after.last();
        let record = match random.random_range(0..12) {
            0 => Record::Vote(Bytes::from(vec![random.random()])),
            1 => Record::Committed(last),
            2 if !after.entries.is_empty() => {
                let keep = random.random_range(0..after.entries.len());
                Record::Truncate(Some(after.entries[keep].0))
            }
            3..=5 if after.entries.len() > 4 => {
                let purged = random.random_range(0..after.entries.len() - 3);
                Record::Purge(after.entries[purged].0)
            }
            _ => {
                let next = last.map_or(0, |last| last.index + 1);
                entry(next, random.random_range(0..900))
            }
        };
        after.apply(record.clone()).unwrap();
        records.push(record);
    }
    records
}

fn open_on(disk: &SimDisk) -> Result<(SegmentWriter, Recovered), WalError> {
    SegmentWriter::open(Arc::new(disk.clone()), Path::new("/log"), SEGMENT)
}

#[test]
fn acknowledged_records_survive_a_power_loss() {
    let mut lost_in_the_middle = 0;
    for seed in 0..400 {
        let random = &mut StdRng::seed_from_u64(seed);
        let disk = SimDisk::new(random.random());
        let mut model = Recovered::default();
        for round in 0..4 {
            disk.inject(DiskFault::PowerLossAfter(random.random_range(1..300)));
            let mut doubtful = None;
            if let Ok((mut journal, recovered)) = open_on(&disk) {
                assert_eq!(recovered, model, "seed {seed}, round {round}");
                doubtful = Some(write_until_the_power_goes(random, &mut journal, &mut model));
            }
            disk.lose_power();
            let found = open_on(&disk);
            let (_, recovered) = found.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            // The batch in flight may have reached the disk as a whole.
            if recovered != model
                && let Some(records) = doubtful
            {
                lost_in_the_middle += 1;
                records.into_iter().for_each(|record| model.apply(record).unwrap());
            }
            assert_eq!(recovered, model, "seed {seed}, round {round}");
        }
    }
    assert!(lost_in_the_middle > 0, "no power loss ever met a batch under way");
}

/// The process ends during a write or after a failed sync, and starts again. It reports the log
/// that it then finds to other servers, so a power loss must not remove any of that log.
#[test]
fn recovered_records_survive_a_power_loss() {
    for seed in 0..200 {
        let random = &mut StdRng::seed_from_u64(seed);
        let disk = SimDisk::new(random.random());
        for round in 0..3 {
            disk.inject(DiskFault::PowerLossAfter(random.random_range(1..200)));
            if let Ok((mut journal, mut model)) = open_on(&disk) {
                write_until_the_power_goes(random, &mut journal, &mut model);
            }
            disk.end_process();
            if random.random() {
                disk.drop_pending_writes();
            }
            let found = open_on(&disk).map(|(_, found)| found);
            disk.lose_power();
            let kept = open_on(&disk).map(|(_, kept)| kept);
            assert_eq!(kept.unwrap(), found.unwrap(), "seed {seed}, round {round}");
        }
    }
}

fn write_until_the_power_goes(
    random: &mut StdRng,
    journal: &mut SegmentWriter,
    model: &mut Recovered,
) -> Vec<Record> {
    loop {
        let records = batch(random, model);
        if journal.commit(&records).is_err() {
            return records;
        }
        records.into_iter().for_each(|record| model.apply(record).unwrap());
    }
}
