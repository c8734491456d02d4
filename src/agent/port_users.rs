//! Tells from the kernel's tables whether an app still uses its ports.

use std::collections::BTreeSet;
use std::fs;

/// The tables of the agent's network namespace, which a sidecar shares with its app.
const TCP: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// ESTABLISHED, CLOSE_WAIT and LISTEN. No program holds a socket in any other state.
const IN_USE: [&str; 3] = ["01", "08", "0A"];

/// Returns whether a program listens on one of the ports, or has open connections there.
pub(super) fn are_used(ports: &BTreeSet<u16>) -> bool {
    let used = |table| fs::read_to_string(table).is_ok_and(|text| lists(&text, ports));
    !ports.is_empty() && TCP.into_iter().any(used)
}

/// Returns whether a table of proc_net_tcp(5) has a socket in use on one of the ports.
fn lists(table: &str, ports: &BTreeSet<u16>) -> bool {
    table.lines().skip(1).any(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (Some(local), Some(state)) = (fields.next(), fields.nth(1)) else { return false };
        let port = local.rsplit_once(':').map(|(_, port)| u16::from_str_radix(port, 16));
        IN_USE.contains(&state) && matches!(port, Some(Ok(port)) if ports.contains(&port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sockets_held_by_a_process_count() {
        let table = |port: &str, state: &str| {
            format!(
                "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt\n   \
                 0: 0100007F:{port} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000\n"
            )
        };
        let ports = BTreeSet::from([8080]);
        for (port, state, used) in [
            ("1F90", "0A", true),
            ("1F90", "01", true),
            ("1F90", "06", false),
            ("1F91", "0A", false),
        ] {
            assert_eq!(lists(&table(port, state), &ports), used, "{port} {state}");
        }
        assert!(!lists("", &ports));
    }
}
