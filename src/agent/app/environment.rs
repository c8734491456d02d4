//! The environment variables of the app, made from keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use remora_cluster::Cluster;
use remora_model::KeyRange;
use remora_replica::Watch;
use remora_state::{NotHeld, State, Topic};

/// Returns the keys below the prefixes as variables: `app/db-host` below `app/` is `DB_HOST`.
pub(super) fn variables(state: &State, prefixes: &[String]) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for prefix in prefixes {
        for (key, row) in state.keys_with_prefix(prefix.as_bytes()) {
            let name = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default());
            let value = String::from_utf8_lossy(&row.value).into_owned();
            // The kernel takes neither an empty name nor a zero byte.
            if let Some(name) = variable_name(&name)
                && !value.contains('\0')
            {
                variables.insert(name, value);
            }
        }
    }
    variables
}

/// Waits until this agent holds the keys below the prefixes. An agent with policies receives the
/// keys once `keys` subscribes to them. Returns an error if the agent may not hold the keys.
pub(super) async fn wait_until_held(
    cluster: &Cluster,
    keys: &mut Watch,
    prefixes: &[String],
) -> Result<(), NotHeld> {
    loop {
        match holds(&cluster.snapshot(), prefixes) {
            Err(NotHeld::Pending(_)) => keys.changed().await,
            held => return held,
        }
    }
}

/// Checks that the agent holds the keys below the prefixes.
pub(super) fn holds(state: &State, prefixes: &[String]) -> Result<(), NotHeld> {
    prefixes.iter().try_for_each(|prefix| {
        state.holds_range(&KeyRange::prefix(&Bytes::copy_from_slice(prefix.as_bytes())))
    })
}

/// Returns the topics of the keys below the prefixes.
pub(super) fn topics(prefixes: &[String]) -> impl Iterator<Item = Topic> + '_ {
    prefixes.iter().map(|prefix| Topic::Prefix(Bytes::copy_from_slice(prefix.as_bytes())))
}

/// Returns the name in the form that every shell accepts; none if nothing is left of it.
fn variable_name(key: &str) -> Option<String> {
    let name = key.trim_matches('/').replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let digit = name.starts_with(|c: char| c.is_ascii_digit());
    let name = if digit { format!("_{name}") } else { name };
    (!name.is_empty()).then(|| name.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_becomes_a_name_that_shells_accept() {
        for (key, name) in
            [("db-host", "DB_HOST"), ("db/port", "DB_PORT"), ("/mode", "MODE"), ("2fa", "_2FA")]
        {
            assert_eq!(variable_name(key).as_deref(), Some(name));
        }
        assert_eq!(variable_name(""), None);
        assert_eq!(variable_name("/"), None);
    }
}
