//! Locations of the built program, the temporary directory and the workspace.
//!
//! Cargo tells a test only about its own package, so this crate derives them from the path of the
//! running test, which lies somewhere below `target/PROFILE`.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs};

/// The directory `target/PROFILE`.
static PROFILE_DIR: LazyLock<PathBuf> = LazyLock::new(|| {
    let test = env::current_exe().unwrap();
    // The layout below this directory is Cargo's own, and changes between its releases.
    test.ancestors().find(|dir| dir.join(".cargo-lock").exists()).unwrap().to_owned()
});

/// Returns the path of the tested program: `REMORA_TESTED`, or the one that was built with the tests.
/// Scripts find it in the `PATH`, so its name must be `remora`.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let program =
            env::var_os("REMORA_TESTED").map_or(PROFILE_DIR.join("remora"), PathBuf::from);
        assert!(program.is_file(), "{} is missing: run `scripts/cargo build`", program.display());
        assert!(program.is_absolute() && program.ends_with("remora"), "{}", program.display());
        program
    });
    PROGRAM.to_str().unwrap()
}

/// Returns `target/tmp`. Unlike `/tmp`, which may be a tmpfs, it is on a disk.
pub fn tmp_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let dir = PROFILE_DIR.with_file_name("tmp");
        fs::create_dir_all(&dir).unwrap();
        dir
    });
    &DIR
}

/// Returns the root directory of the repository.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns a value for `PATH` that begins with the tested program. It also has the `sbin`
/// directories, which hold `ip` and `nginx` and are not in the path of an ordinary user.
pub fn search_path() -> String {
    let inherited = env::var("PATH").unwrap();
    format!("{}:{inherited}:/usr/sbin:/sbin", Path::new(program()).parent().unwrap().display())
}
