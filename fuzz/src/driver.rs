//! Runs any of the targets with libFuzzer.

use std::ffi::{CString, c_char, c_int};
use std::path::Path;
use std::sync::OnceLock;
use std::{env, fs, io, process, ptr, slice};

use crate::{TARGETS, Target};

static CHOSEN: OnceLock<&Target> = OnceLock::new();

/// With `REMORA_FUZZ_TARGET`, fuzzes that target, and the process's arguments are libFuzzer's.
/// Without, writes each target's seeds and dictionary below a directory, and prints their names.
///
/// A program that calls this links only with the flags of `fuzz/instrument`.
pub fn run() -> io::Result<()> {
    let Ok(name) = env::var("REMORA_FUZZ_TARGET") else {
        let directory = env::args().nth(1).expect("usage: fuzz DIRECTORY");
        for target in &TARGETS {
            write_inputs(target, &Path::new(&directory).join(target.name))?;
            println!("{}", target.name);
        }
        return Ok(());
    };
    let target = TARGETS.iter().find(|target| target.name == name);
    CHOSEN.get_or_init(|| target.expect("REMORA_FUZZ_TARGET names no target"));
    process::exit(run_libfuzzer())
}

fn write_inputs(target: &Target, directory: &Path) -> io::Result<()> {
    let seeds = directory.join("seeds");
    fs::create_dir_all(&seeds)?;
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(seeds.join(number.to_string()), seed)?;
    }
    let mut dictionary = String::new();
    for word in target.dictionary() {
        let escaped: String = word.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        dictionary.push_str(&format!("\"{escaped}\"\n"));
    }
    fs::write(directory.join("dictionary"), dictionary)
}

#[allow(unsafe_code, reason = "libFuzzer has a C interface")]
fn run_libfuzzer() -> c_int {
    unsafe extern "C" {
        fn LLVMFuzzerRunDriver(
            argc: *mut c_int,
            argv: *mut *mut *mut c_char,
            callback: unsafe extern "C" fn(*const u8, usize) -> c_int,
        ) -> c_int;
    }

    // A panic cannot unwind out of this function, so it aborts, and libFuzzer saves the input.
    unsafe extern "C" fn run_input(data: *const u8, len: usize) -> c_int {
        // SAFETY: libFuzzer passes an allocation of `len` bytes, even if `len` is 0.
        let input = unsafe { slice::from_raw_parts(data, len) };
        (CHOSEN.wait().run)(input);
        0
    }

    let mut arguments: Vec<*mut c_char> =
        env::args().map(|argument| CString::new(argument).unwrap().into_raw()).collect();
    let mut argc = c_int::try_from(arguments.len()).unwrap();
    arguments.push(ptr::null_mut());
    let mut argv = arguments.as_mut_ptr();
    // SAFETY: `argv` points to `argc` C strings and a null pointer, which outlive the call.
    unsafe { LLVMFuzzerRunDriver(&raw mut argc, &raw mut argv, run_input) }
}
