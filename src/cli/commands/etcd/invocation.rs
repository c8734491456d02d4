//! Recognizes the command lines with which scripts and containers start etcd.

use std::ffi::OsString;
use std::path::Path;

use super::{environment, flags, settings};

/// The `CMD` of the image, which runs if a container is configured by variables alone.
const IMAGE_COMMAND: [&str; 3] = ["agent", "-c", IMAGE_CONFIG];
const IMAGE_CONFIG: &str = "/etc/remora.yaml";

/// Returns etcd's arguments if this command line starts etcd.
pub fn arguments(line: &[OsString]) -> Option<Vec<String>> {
    let line: Vec<String> = line.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let has_only_variables = || {
        !Path::new(IMAGE_CONFIG).exists()
            && environment().keys().any(|name| settings::is_setting(name))
    };
    find_arguments(&line, has_only_variables).map(<[String]>::to_vec)
}

/// `has_only_variables`: etcd's variables are set, and Remora's config file does not exist.
pub(super) fn find_arguments(
    line: &[String],
    has_only_variables: impl FnOnce() -> bool,
) -> Option<&[String]> {
    let is_etcd = |word: &String| word.rsplit('/').next() == Some("etcd");
    let is_flag = |word: &String| {
        settings::split_flag(word)
            .is_some_and(|(name, _)| name != "version" && flags::find(name).is_some())
    };
    match line {
        [program, rest @ ..] if is_etcd(program) => Some(rest),
        // The image's entry point, followed by `command: /usr/local/bin/etcd ...`.
        [_, command, rest @ ..] if is_etcd(command) => Some(rest),
        [_, rest @ ..] if rest.first().is_some_and(is_flag) => Some(rest),
        [_, rest @ ..] if rest == IMAGE_COMMAND && has_only_variables() => Some(&[]),
        _ => None,
    }
}
