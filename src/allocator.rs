//! mimalloc, without its path for aligned blocks where every block is aligned anyway.

pub mod data_limit;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_malloc, mi_zalloc};
use mimalloc::MiMalloc;

/// `MiMalloc` asks for an aligned block each time. Unless the size is a power of two, mimalloc then
/// takes its slow path and adds room for the alignment, so that most blocks get the next larger size
/// class. `scripts/bench keys instances` shows the difference.
pub struct Allocator;

/// Returns true if `malloc` aligns a block of this size well enough. It follows the rule of C: a
/// block suits every fundamental type that fits into it.
fn is_aligned_anyway(layout: Layout) -> bool {
    layout.align() <= layout.size().min(16)
}

#[expect(unsafe_code, reason = "the trait of allocators is unsafe")]
// SAFETY: all blocks come from mimalloc, which frees and resizes those of both kinds of call alike.
// `is_aligned_anyway` decides where the plain call satisfies the layout.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match is_aligned_anyway(layout) {
            true => unsafe { mi_malloc(layout.size()).cast() },
            false => unsafe { MiMalloc.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match is_aligned_anyway(layout) {
            true => unsafe { mi_zalloc(layout.size()).cast() },
            false => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

#[expect(unsafe_code, reason = "the crate declares this function only with a further dependency")]
// SAFETY: this is the signature in mimalloc.h, and any thread may call it at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns all free memory to the system now, instead of after mimalloc's delay.
pub(crate) fn release() {
    mi_collect(true);
}

/// Frees the calling thread's empty pages, at most once per second. mimalloc does that only after
/// 10,000 slow allocations. Until then each size class of large blocks keeps a page of up to 4 MiB,
/// which `tests/endurance/run-soak` shows as growth.
pub(crate) fn collect() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    if LAST.get().elapsed() >= Duration::from_secs(1) {
        LAST.set(Instant::now());
        mi_collect(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "the trait of allocators is unsafe")]
    fn every_block_has_its_alignment() {
        for align in [1, 2, 4, 8, 16, 32, 128, 4096] {
            for size in (1..300).chain([1000, 5000, 70_000, 600_000]) {
                let layout = Layout::from_size_align(size, align).unwrap();
                // Several at once, because the first block of a page is aligned better than others.
                let blocks = [(); 3].map(|()| unsafe { Allocator.alloc(layout) });
                let zeroed = unsafe { Allocator.alloc_zeroed(layout) };
                assert_eq!(unsafe { zeroed.add(size - 1).read() }, 0);
                for block in blocks.into_iter().chain([zeroed]) {
                    assert!(!block.is_null() && block.addr().is_multiple_of(align), "{layout:?}");
                    unsafe { Allocator.dealloc(block, layout) };
                }
            }
        }
    }
}
