//! The output of an expired TTL check.

/// Returns the output of a TTL check whose app didn't report in time (Consul's text). The check
/// expires again after each restart of the agent, which leaves the text as it is.
pub fn expired(last: &str) -> String {
    const EXPIRED: &str = "TTL expired";
    const WITH_OUTPUT: &str = "TTL expired (last output before timeout follows): ";
    match last {
        "" | EXPIRED => EXPIRED.to_owned(),
        _ => format!("{WITH_OUTPUT}{}", last.strip_prefix(WITH_OUTPUT).unwrap_or(last)),
    }
}
