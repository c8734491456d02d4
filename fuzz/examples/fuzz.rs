//! The program that `scripts/fuzz` runs. It is an example because `cargo install --git` asks for a
//! package name if two packages have a binary.

fn main() -> std::io::Result<()> {
    remora_fuzz::driver::run()
}
