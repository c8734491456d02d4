//! Build script. Passes the function order from `scripts/order-functions` to the linker, if the
//! file exists and the profile is `dist`.

use std::env;
use std::path::Path;

fn main() {
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    // Only on this target does rustc link with LLVM's linker.
    let linux = is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu");
    let linked_by_llvm = linux && is("CARGO_CFG_TARGET_ARCH", "x86_64");
    // PROFILE is `release` for every profile that inherits from it. The path in OUT_DIR has the
    // real name: target/…/dist/build/remora-…/out.
    let out = env::var("OUT_DIR").unwrap_or_default();
    let profile = Path::new(&out).ancestors().nth(3).and_then(Path::file_name);
    let order = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/order.ld");
    if linked_by_llvm && profile.is_some_and(|name| name == "dist") && order.exists() {
        println!("cargo::rerun-if-changed={}", order.display());
        println!("cargo::rustc-link-arg-bins=-T{}", order.display());
    } else {
        // Naming a missing file here would make cargo rebuild everything each time.
        println!("cargo::rerun-if-changed=build.rs");
    }
}
