//! Keys as file names: no key can be written outside its directory.

use std::collections::BTreeMap;

use bytes::Bytes;

use remora_model::limits;

use crate::layout::{Layout, LayoutError, lay_out};

fn laid(prefix: &str, keys: &[&str]) -> Layout {
    let rows: BTreeMap<Vec<u8>, Bytes> =
        keys.iter().map(|key| (key.as_bytes().to_vec(), Bytes::from_static(b"v"))).collect();
    lay_out(prefix, rows.iter().map(|(key, value)| (key.as_slice(), value)))
}

fn refused(key: &str) -> Option<LayoutError> {
    let layout = laid("p/", &[key]);
    assert_eq!(layout.files.len() + layout.refused.len(), 1, "{key:?}");
    layout.refused.into_values().next()
}

#[test]
fn the_part_after_the_prefix_is_the_path() {
    let layout = laid("p/", &["p/a", "p/dir/b", "p/.hidden", "p/with space"]);
    let paths: Vec<&str> = layout.files.keys().map(String::as_str).collect();
    assert_eq!(paths, [".hidden", "a", "dir/b", "with space"]);
    assert!(layout.refused.is_empty());
}

#[test]
fn folders_are_skipped() {
    assert_eq!(laid("p/", &["p/", "p/dir/", "p/dir//"]), Layout::default());
}

#[test]
fn a_key_that_leaves_the_directory_is_refused() {
    for key in ["p/../etc/passwd", "p/a/../../b", "p/.."] {
        assert_eq!(refused(key), Some(LayoutError::Dots("..".to_owned())), "{key}");
    }
    assert_eq!(refused("p/./a"), Some(LayoutError::Dots(".".to_owned())));
    assert_eq!(refused("p//etc/passwd"), Some(LayoutError::EmptyPart));
    assert_eq!(refused("p/a//b"), Some(LayoutError::EmptyPart));
    assert_eq!(refused("p/a\0b"), Some(LayoutError::Nul));
}

#[test]
fn reserved_and_overlong_names_are_rejected() {
    for key in ["p/.remora-files", "p/dir/.x.remora-stage-1", "p/.remora-reload"] {
        assert_eq!(refused(key), Some(LayoutError::Reserved), "{key}");
    }
    assert_eq!(refused(&format!("p/{}", "x".repeat(201))), Some(LayoutError::TooLong(201)));
    assert_eq!(refused(&format!("p/{}", "x".repeat(200))), None);
}

#[test]
fn a_name_that_is_no_text_is_refused() {
    let value = Bytes::new();
    let rows = [(b"p/\xff".as_slice(), &value)];
    let layout = lay_out("p/", rows.into_iter());
    assert_eq!(layout.refused.into_values().collect::<Vec<_>>(), [LayoutError::NotText]);
}

#[test]
fn a_file_is_not_a_directory_too() {
    let layout = laid("p/", &["p/a", "p/a/b", "p/a/b/c", "p/ab"]);
    let paths: Vec<&str> = layout.files.keys().map(String::as_str).collect();
    assert_eq!(paths, ["a", "ab"]);
    assert_eq!(layout.refused.get("p/a/b"), Some(&LayoutError::UnderAFile("a".to_owned())));
    assert_eq!(layout.refused.get("p/a/b/c"), Some(&LayoutError::UnderAFile("a".to_owned())));
}

#[test]
fn the_number_of_files_of_a_prefix_is_limited() {
    let keys: Vec<String> = (0..limits::PREFIX_FILES + 2).map(|n| format!("p/{n:06}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let layout = laid("p/", &keys);
    assert_eq!(layout.files.len(), limits::PREFIX_FILES);
    assert_eq!(layout.refused.len(), 2);
}
