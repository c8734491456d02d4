//! Translates the mode, the owner and the group of a file.

use remora_access::hcl::Value;

use super::settings::{Block, parse_integer};
use super::yaml::Yaml;

/// Reads consul-template's `perms`: a number, or a string of octal digits. Zero keeps the mode of
/// the existing file, which is Remora's default.
pub(super) fn perms(block: &mut Block) -> Option<Yaml> {
    let bits = match block.value("perms")? {
        Value::Text(digits) => u64::from_str_radix(&digits, 8).ok(),
        Value::Other(number) => parse_integer(&number),
        Value::List(_) | Value::Object(_) => None,
    };
    if bits == Some(0) { None } else { permissions(block, "perms", bits) }
}

/// Reads confd's `mode`: a string with a number in Go's syntax.
pub(super) fn mode(block: &mut Block) -> Option<Yaml> {
    let bits = parse_integer(&block.text("mode")?);
    permissions(block, "mode", bits)
}

fn permissions(block: &mut Block, name: &str, bits: Option<u64>) -> Option<Yaml> {
    let Some(bits) = bits.filter(|bits| *bits <= 0o7777) else {
        block.note(name, "ignored: must be a mode such as 0644");
        return None;
    };
    // Go's `FileMode` has setuid, setgid and sticky at other positions, so the tools drop them.
    let mode = format!("{:04o}", bits & 0o777);
    if bits > 0o777 {
        let cause = "only nine bits count, and a number without a leading 0 is decimal";
        block.note(name, format!("means {mode}: {cause}"));
    }
    Some(Yaml::Text(mode))
}

/// Reads a user or a group from the first of two settings that is present.
pub(super) fn account(
    block: &mut Block,
    first: &'static str,
    second: &'static str,
) -> Option<Yaml> {
    let (name, account) = match (block.string(first), block.string(second)) {
        (Some(account), Some(_)) => {
            block.note(second, format!("ignored: `{first}` takes precedence"));
            (first, account)
        }
        (Some(account), None) => (first, account),
        (None, account) => (second, account?),
    };
    // chown(2) takes -1 for "unchanged".
    if account.is_empty() || account == "-1" {
        return None;
    }
    let is_valid = match account.parse::<i128>() {
        Ok(id) => (0..i128::from(u32::MAX)).contains(&id),
        Err(_) => !account.contains([':', '/', '\n']),
    };
    if !is_valid {
        block.note(name, "ignored: must be the name or the ID of a user or group");
        return None;
    }
    Some(Yaml::Text(account))
}
