//! The memory that this process may use, and what it does use.

use std::fs::read_to_string;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::{env, thread};

use rustix::process::{Resource, getrlimit};

/// Assumed on a system that reports no limit.
const DEFAULT: u64 = 8 << 30;
/// What `RLIMIT_DATA` counts beyond the resident memory: the untouched parts of the threads' stacks,
/// and of the allocator's pages. A busy server with 16 worker threads has 70 to 105 MiB of those.
const RESERVED: u64 = 128 << 20;
/// The number of worker threads for which `RESERVED` suffices, and what each further one adds.
const COVERED_WORKERS: u64 = 16;
const RESERVED_PER_WORKER: u64 = 4 << 20;
/// The allocator keeps up to 8 MiB of partly used pages for each thread, which no other thread can use
/// or free. With one worker per core, a large host would fill a small container with those.
const MEMORY_PER_WORKER: u64 = 64 << 20;
/// With two, one long request does not hold up the heartbeats.
const MIN_WORKERS: u64 = 2;

/// Returns the least of `RLIMIT_DATA`, the limits of the cgroups and the machine's memory.
pub(super) fn read_limit() -> usize {
    let cgroups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let files = limit_files(&cgroups);
    let read = |file: &PathBuf| parse_limit(&read_to_string(file).ok()?);
    let machine = parse_size(&read_to_string("/proc/meminfo").unwrap_or_default(), "MemTotal:");
    let data_limit = getrlimit(Resource::Data).current;
    let data_limit = data_limit.map(|limit| within_data_limit(limit, cores()));
    let limits = files.iter().filter_map(read).chain(data_limit);
    let least = limits.fold(machine.unwrap_or(DEFAULT), u64::min);
    usize::try_from(least).unwrap_or(usize::MAX)
}

/// Returns the number of worker threads for a process with this much memory.
pub(super) fn worker_threads(limit: u64, cores: u64) -> u64 {
    cores.min((limit / MEMORY_PER_WORKER).max(MIN_WORKERS))
}

/// Returns the number of cores, for which tokio's own variable can stand in.
pub(super) fn cores() -> u64 {
    let configured = env::var("TOKIO_WORKER_THREADS").ok().and_then(|text| text.parse().ok());
    configured.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZero::get) as u64
}

/// Returns the resident memory that fits into this `RLIMIT_DATA`.
fn within_data_limit(limit: u64, cores: u64) -> u64 {
    let workers = worker_threads(limit, cores);
    let reserved = RESERVED + workers.saturating_sub(COVERED_WORKERS) * RESERVED_PER_WORKER;
    // A small agent has also reserved less.
    limit - reserved.min(limit / 2)
}

/// Returns the anonymous resident memory, or 0 if that is unknown. The kernel can reclaim the rest.
pub(super) fn read_resident() -> usize {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    usize::try_from(parse_size(&status, "RssAnon:").unwrap_or_default()).unwrap_or(usize::MAX)
}

/// Returns the files with the limits of the process's cgroups and their parents, in both versions.
/// Above `memory.high` the kernel throttles a process until it can no longer answer.
fn limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let (root, names, path): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..]
        {
            [_, "", path] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], path),
            [_, "memory", path] => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"], path)
            }
            _ => continue,
        };
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| Path::new(root).join(group).join(name)));
        }
    }
    files
}

/// Returns the limit in one of those files. A container does not see its parent cgroups, but version 1
/// shows their least limit in `memory.stat`. A cgroup without a limit has `max`, which is no number.
fn parse_limit(text: &str) -> Option<u64> {
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// Returns the bytes of a line such as `MemTotal: 2048 kB`.
fn parse_size(table: &str, label: &str) -> Option<u64> {
    let line = table.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_limit_leaves_room_for_reserved_memory() {
        let usable =
            |cores| [64, 256, 1024, 2048].map(|it| within_data_limit(it << 20, cores) >> 20);
        assert_eq!(usable(2), [32, 128, 896, 1920]);
        assert_eq!(usable(16), usable(2));
        assert_eq!(usable(64), [32, 128, 896, 1856]);
    }

    #[test]
    fn only_a_small_limit_leaves_cores_without_a_worker() {
        let workers = |cores| [32, 256, 1024, 65_536].map(|it| worker_threads(it << 20, cores));
        assert_eq!([1, 2, 64].map(workers), [[1; 4], [2; 4], [2, 4, 16, 64]]);
    }

    #[test]
    fn the_limits_of_the_machine_and_of_parent_cgroups_are_found() {
        assert_eq!(parse_size("MemTotal:    2048 kB\nMemFree: 1 kB\n", "MemTotal:"), Some(2 << 20));
        let files = ["4096\n", "max\n", "rss 1\nhierarchical_memory_limit 8192\n", "rss 1\n"];
        assert_eq!(files.map(parse_limit), [Some(4096), None, Some(8192), None]);
        let expected = [
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.stat",
            "/sys/fs/cgroup/a/b/memory.max",
            "/sys/fs/cgroup/a/b/memory.high",
            "/sys/fs/cgroup/a/memory.max",
            "/sys/fs/cgroup/a/memory.high",
            "/sys/fs/cgroup/memory.max",
            "/sys/fs/cgroup/memory.high",
        ];
        assert_eq!(limit_files("5:cpu:/c\n4:memory:/\n0::/a/b\n"), expected.map(PathBuf::from));
    }
}
