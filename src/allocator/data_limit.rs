//! Makes `RLIMIT_DATA` count only the memory that the allocator uses.
//!
//! That limit counts every writable mapping, resident or not. By default mimalloc makes memory
//! writable long before it uses it, and leaves it so after it has returned it to the system. The count
//! then only grows, until an allocation aborts an agent whose resident memory is within its budget.
//!
//! So under that limit, mimalloc gets arenas in which only the used parts are writable. Agents without
//! the limit are spared the costs: a system call for each step of growth, and two of the process's
//! 65,530 mappings for each gap. Deleting most of a GiB of small values leaves about 3,000 gaps.

#![expect(unsafe_code, reason = "maps memory, and hands it to mimalloc")]

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

use mimalloc::sys::{mi_manage_memory, mi_option_page_commit_on_demand};
use rustix::mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect};
use rustix::process::{Resource, getrlimit};

const ANY_NUMA_NODE: c_int = -1;
/// mimalloc rejects an arena of 16 GiB, whose table of pages would be too large.
const MAX_ARENA: usize = 8 << 30;

/// Gives mimalloc its arenas, if the process has a data limit. If that fails, or once they are full,
/// mimalloc maps its own.
pub(super) fn reserve_arenas() {
    let [data, address_space] = [Resource::Data, Resource::As].map(|it| getrlimit(it).current);
    let Some(total) = size_of_arenas(data, address_space) else { return };
    // Otherwise each size class of each thread makes up to 4 MiB writable at once.
    mimalloc::option_set(mi_option_page_commit_on_demand, 1);
    for offset in (0..total).step_by(MAX_ARENA) {
        add_arena(MAX_ARENA.min(total - offset));
    }
}

/// Returns the address space to reserve under these limits, with room for the gaps between pages.
fn size_of_arenas(data: Option<u64>, address_space: Option<u64>) -> Option<usize> {
    // Under a limit of the address space, the arenas could leave none for the threads' stacks.
    let data = data.filter(|_| address_space.is_none())?;
    // The upper bound is for mimalloc's table of the pages, which takes a five-hundredth.
    usize::try_from(data.saturating_mul(3).clamp(1 << 30, 64 << 30)).ok()
}

fn add_arena(size: usize) {
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the kernel chooses an address that is not in use.
    let Ok(start) = (unsafe { mmap_anonymous(null_mut(), size, ProtFlags::empty(), flags) }) else {
        return;
    };
    let (is_committed, is_pinned, is_zero, is_exclusive) = (false, false, true, false);
    // SAFETY: the mapping is new, and is never unmapped. If mimalloc rejects it, it costs no memory.
    unsafe {
        mi_manage_memory(
            start,
            size,
            is_committed,
            is_pinned,
            is_zero,
            ANY_NUMA_NODE,
            is_exclusive,
            Some(set_committed),
            null_mut(),
            null_mut(),
        );
    }
}

/// Makes a part of an arena writable, or returns it to the system. In the first case, the result is
/// whether that succeeded. In the second, it is whether the part must be committed before its next use.
/// When a page grows, mimalloc calls `mprotect` itself instead, so this must do nothing more than that.
unsafe extern "C" fn set_committed(
    is_committed: bool,
    start: *mut c_void,
    size: usize,
    _is_zero: *mut bool,
    _argument: *mut c_void,
) -> bool {
    // SAFETY: mimalloc passes whole pages of the arena, and only gives up those that hold no block.
    unsafe {
        if is_committed {
            return mprotect(start, size, MprotectFlags::READ | MprotectFlags::WRITE).is_ok();
        }
        // After a failure the part still counts, but can be used again.
        let _ = madvise(start, size, Advice::LinuxDontNeed);
        let _ = mprotect(start, size, MprotectFlags::empty());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arenas_are_reserved_only_under_a_data_limit_alone() {
        const GIB: u64 = 1 << 30;
        for (data, address_space, gibibytes) in [
            (None, None, None),
            (Some(GIB), Some(4 * GIB), None),
            (Some(GIB / 16), None, Some(1)),
            (Some(8 * GIB), None, Some(24)),
            (Some(u64::MAX - 1), None, Some(64)),
        ] {
            assert_eq!(size_of_arenas(data, address_space).map(|size| size >> 30), gibibytes);
        }
    }
}
