//! The `remora` binary. All logic is in the library, so that tests and tools can use it.

use mimalloc::MiMalloc;

use remora::allocator;
use remora_lifecycle::WipingAllocator;
use remora_lifecycle::process::keeper;

#[global_allocator]
static ALLOCATOR: WipingAllocator<MiMalloc> = WipingAllocator(MiMalloc);

#[expect(unsafe_code, reason = "Rust's runtime allocates before it calls `main`")]
#[used]
// SAFETY: the C library calls each entry of this section as a C function without a result, and does
// so before there is a second thread.
#[unsafe(link_section = ".init_array")]
static CONFIGURE_ALLOCATOR: unsafe extern "C" fn() = allocator::configure;

fn main() -> std::process::ExitCode {
    keeper::run_if_requested();
    remora::cli::main()
}
