//! Addresses in the forms that Go's `net.Dial`, and therefore Consul, accepts.

use std::borrow::Cow;

use super::DialError;

/// An empty host is this machine.
const DEFAULT_HOST: &str = "localhost";
const SERVICES_FILE: &str = "/etc/services";
/// The port names that are known without that file, as in Go. Containers often lack it.
const WELL_KNOWN_SERVICES: &str = "ftp 21/tcp\nssh 22/tcp\ntelnet 23/tcp\nsmtp 25/tcp\n\
    domain 53/udp\nhttp 80/tcp\npop3 110/tcp\nimap2 143/tcp\nhttps 443/tcp\nftps 990/tcp\n\
    imaps 993/tcp\npop3s 995/tcp";

/// Returns the address as `host:port`, with a host and a numeric port.
pub fn normalize_address(address: &str) -> Result<String, DialError> {
    let parts = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
    let Some((host, port)) = parts.filter(|(_, port)| !port.is_empty()) else {
        return Err(DialError::MissingPort(address.to_owned()));
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        // Only an IPv6 address needs its brackets.
        Some(inner) if !inner.contains(':') => inner,
        _ => host,
    };
    let host = if host.is_empty() { DEFAULT_HOST } else { host };
    let number = port.parse().ok().or_else(|| find_port(WELL_KNOWN_SERVICES, port));
    let number = number.or_else(|| find_port(&std::fs::read_to_string(SERVICES_FILE).ok()?, port));
    match number {
        Some(number) => Ok(format!("{host}:{number}")),
        None => Err(DialError::UnknownPort(port.to_owned())),
    }
}

/// Returns the URL with the default host, if it has only a port.
pub fn with_default_host(url: &str) -> Cow<'_, str> {
    let Some((scheme, rest)) = url.split_once("://") else { return url.into() };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let (user, host) = rest.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    if !host.starts_with(':') {
        return url.into();
    }
    format!("{scheme}://{user}{DEFAULT_HOST}{host}").into()
}

/// Looks up a name in a text in the format of services(5).
fn find_port(services: &str, name: &str) -> Option<u16> {
    services.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let service = words.next()?;
        let (port, _protocol) = words.next()?.split_once('/')?;
        let is_named = words.chain([service]).any(|known| known.eq_ignore_ascii_case(name));
        port.parse().ok().filter(|_| is_named)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_in_go() {
        for (given, expected) in [
            (":80", "localhost:80"),
            ("db:HTTPS", "db:443"),
            ("[db]:80", "db:80"),
            ("[::1]:80", "[::1]:80"),
            ("[::1]", "dial tcp: address [::1]: missing port in address"),
            ("db:65536", "dial tcp: lookup tcp/65536: unknown port"),
        ] {
            let text = normalize_address(given).unwrap_or_else(|error| error.to_string());
            assert_eq!(text, expected);
        }
        assert_eq!(
            find_port("# x 1/tcp\npostgresql 5432/tcp postgres # db", "postgres"),
            Some(5432)
        );
        assert_eq!(with_default_host("http://u:p@:80/a@:b"), "http://u:p@localhost:80/a@:b");
        assert_eq!(with_default_host("http://h/a@:b"), "http://h/a@:b");
    }
}
