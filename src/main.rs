//! The `remora` binary. All logic is in the library, so that tests and tools can use it.

use mimalloc::MiMalloc;

use remora_lifecycle::WipingAllocator;

#[global_allocator]
static ALLOCATOR: WipingAllocator<MiMalloc> = WipingAllocator(MiMalloc);

fn main() -> std::process::ExitCode {
    remora::cli::main()
}
