//! Reads a command's input from a file, from standard input, or from the argument itself.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, anyhow};

use crate::cli::Result;

/// Reads a file of at most `most` bytes. `-` is standard input.
pub(in crate::cli) fn read_file(file: &Path, max_bytes: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let bound = max_bytes as u64 + 1;
    let (read, name) = if file == Path::new("-") {
        (std::io::stdin().take(bound).read_to_end(&mut bytes), "standard input".to_owned())
    } else {
        let read = File::open(file).and_then(|file| file.take(bound).read_to_end(&mut bytes));
        (read, file.display().to_string())
    };
    read.with_context(|| format!("cannot read {name}"))?;
    if bytes.len() > max_bytes {
        return Err(anyhow!("{name} has more than {max_bytes} bytes").into());
    }
    Ok(bytes)
}

/// Reads the value of an argument: `-` stands for standard input, `@FILE` for a file.
pub(in crate::cli) fn read_value(value: &str, max_bytes: usize) -> Result<Vec<u8>> {
    match value.strip_prefix('@') {
        Some(file) => read_file(Path::new(file), max_bytes),
        None if value == "-" => read_file(Path::new(value), max_bytes),
        None => Ok(value.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_message(result: Result<Vec<u8>>) -> std::result::Result<Vec<u8>, String> {
        result.map_err(|failure| format!("{:#}", failure.error))
    }

    #[test]
    fn a_value_comes_from_the_argument_or_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("value");
        std::fs::write(&file, [0, 255, 10]).expect("written");
        let file = file.display();
        let read = |value: &str, max_bytes| with_message(read_value(value, max_bytes));
        assert_eq!(read("text", 3), Ok(b"text".to_vec()));
        assert_eq!(read(&format!("@{file}"), 3), Ok(vec![0, 255, 10]));
        assert_eq!(read(&format!("@{file}"), 2), Err(format!("{file} has more than 2 bytes")));
        assert!(
            read("@/nowhere", 3)
                .is_err_and(|message| message.starts_with("cannot read /nowhere: "))
        );
    }
}
