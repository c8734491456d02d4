//! An allocator that can overwrite what is freed, so that a memory dump shows only live data.
//!
//! A value passes through the buffers of TLS, HTTP and template libraries. Only the allocator sees
//! all these copies.
//!
//! An agent with policies turns this on, so that a value which it may no longer read leaves its
//! heap. Other agents pay one branch for each block.

use std::alloc::{GlobalAlloc, Layout};
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};

static WIPES: AtomicBool = AtomicBool::new(false);

/// Makes [`WipingAllocator`] overwrite every block that this process frees from now on.
pub fn wipe_freed_memory() {
    WIPES.store(true, Ordering::Relaxed);
}

/// Wraps an allocator. It changes nothing until [`wipe_freed_memory`] is called.
pub struct WipingAllocator<A>(pub A);

#[expect(unsafe_code, reason = "the trait of allocators is unsafe")]
// SAFETY: every block comes from the inner allocator, and goes back to it with the same layout.
// Nothing is read or written beyond the size of a block that the caller still owns.
unsafe impl<A: GlobalAlloc> GlobalAlloc for WipingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if WIPES.load(Ordering::Relaxed) {
            unsafe { block.write_bytes(0, layout.size()) };
            // The compiler removes writes that nothing reads.
            black_box(block);
        }
        unsafe { self.0.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !WIPES.load(Ordering::Relaxed) {
            return unsafe { self.0.realloc(block, layout, size) };
        }
        // The inner allocator would free the old block as it is. The caller guarantees that the new
        // size is valid with this alignment.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            new
        }
    }
}
