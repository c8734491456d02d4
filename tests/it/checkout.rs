//! A temporary stand-in for the repository, in which its real scripts call stubs.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, fs};

use tempfile::TempDir;

use remora_testkit::paths::workspace;
use remora_testkit::{run, run_with};

pub struct Checkout(TempDir);

impl Checkout {
    /// Creates a directory with a link to each of these paths of the repository.
    pub fn new(linked: &[&str]) -> Checkout {
        let checkout = Checkout(tempfile::tempdir().unwrap());
        for name in linked {
            let original = workspace().join(name);
            assert!(
                original.exists(),
                "{name} is missing; has scripts/lib/install-system-tools run?"
            );
            let link = checkout.path(name);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(original, link).unwrap();
        }
        checkout
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Creates a shell script. One in `bin/` hides the program of the same name.
    pub fn stub(&self, name: &str, body: &str) {
        // If this process wrote the file, a child of another thread could inherit it while it is
        // open, and running it would fail with ETXTBSY.
        let path = self.path(name);
        let script = format!("#!/bin/sh\n{body}\n");
        run_with("install", &["-D", "/dev/stdin", path.to_str().unwrap()], &script).unwrap();
    }

    /// Runs a command in the directory. Like that of `env`, it may begin with variables.
    pub fn run(&self, command: &[&str]) -> Result<String, String> {
        let root = self.0.path().to_str().unwrap();
        let path = format!("PATH={root}/bin:{}", env::var("PATH").unwrap());
        run("env", &[&["--chdir", root, path.as_str()], command].concat())
    }
}
