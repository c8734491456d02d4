//! The `remora` binary. All logic is in the library, so that tests and tools can use it.

use remora::allocator::Allocator;
use remora_lifecycle::WipingAllocator;
use remora_lifecycle::process::keeper;

#[global_allocator]
static ALLOCATOR: WipingAllocator<Allocator> = WipingAllocator(Allocator);

fn main() -> std::process::ExitCode {
    keeper::run_if_requested();
    remora::cli::main()
}
