//! Types of single config values: durations, sizes, addresses, file modes.

use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, de};
use uuid::Uuid;

use remora_files::Account;
use remora_model::limits;
use remora_text::units;

/// Deserializes a value. A key without a value is treated as missing, because the value may just be
/// commented out.
pub fn given<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Deserializes a list of texts. A single text is a list of one.
pub fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    struct Texts;

    impl<'de> de::Visitor<'de> for Texts {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_str<E>(self, text: &str) -> Result<Vec<String>, E> {
            Ok(vec![text.to_owned()])
        }

        fn visit_unit<E>(self) -> Result<Vec<String>, E> {
            Ok(Vec::new())
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Vec<String>, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(list))
        }
    }

    from.deserialize_any(Texts)
}

/// A duration such as `200ms`, `5s` or `1h 30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span(pub Duration);

impl Span {
    /// A timeout of 0 means no limit.
    pub fn as_timeout(self) -> Duration {
        if self.0.is_zero() { Duration::MAX } else { self.0 }
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        units::parse_duration(&text).map(Span).map_err(de::Error::custom)
    }
}

/// A duration that is not zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period(pub Duration);

impl<'de> Deserialize<'de> for Period {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match Span::deserialize(from)?.0 {
            Duration::ZERO => Err(de::Error::custom("a period must be longer than zero")),
            period => Ok(Period(period)),
        }
    }
}

/// A size such as `512KiB`, `1MiB` or plain bytes, up to `limits::CONFIGURABLE_MAX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size(pub usize);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        bytes(&String::deserialize(from)?, (1, limits::CONFIGURABLE_MAX))
            .map(Size)
            .map_err(de::Error::custom)
    }
}

/// The quota of a cluster, within `limits::QUOTA_RANGE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaSize(pub u64);

impl<'de> Deserialize<'de> for QuotaSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        bytes(&String::deserialize(from)?, limits::QUOTA_RANGE)
            .map(QuotaSize)
            .map_err(de::Error::custom)
    }
}

/// The memory of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySize(pub usize);

impl<'de> Deserialize<'de> for MemorySize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Anything outside is a mistake in the unit.
        const RANGE: (usize, usize) = (32 << 20, 1 << 46);
        bytes(&String::deserialize(from)?, RANGE).map(MemorySize).map_err(de::Error::custom)
    }
}

fn bytes<N: TryFrom<u64> + PartialOrd + Display>(
    text: &str,
    (min, max): (N, N),
) -> Result<N, String> {
    let size = units::parse_size(text).map_err(|error| error.to_string())?;
    match N::try_from(size) {
        Ok(size) if (&min..=&max).contains(&&size) => Ok(size),
        _ => Err(format!("{text} is out of range: the size must be {min} to {max} bytes")),
    }
}

/// An address and a port to listen on. `localhost` is 127.0.0.1, `:8500` is every IPv4 address, and
/// `*:8500` is every address of the families that the kernel has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen(pub SocketAddr);

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(port) = text.strip_prefix("*:").and_then(|port| port.parse().ok()) {
            return Ok(Listen(SocketAddr::new(remora_net::wildcard_ip(), port)));
        }
        let full = match text.strip_prefix("localhost:") {
            Some(port) => format!("127.0.0.1:{port}"),
            None if text.starts_with(':') => format!("0.0.0.0{text}"),
            None => text.to_owned(),
        };
        full.parse().map(Listen).map_err(|_| {
            format!("{text:?} is not an address to listen on: write it like 127.0.0.1:8500")
        })
    }
}

impl<'de> Deserialize<'de> for Listen {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

/// A listener of the HTTP API: an address, with or without `http://`, an address after `https://`,
/// or a path after `unix:`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpListen {
    Plain(SocketAddr),
    Secure(SocketAddr),
    Unix(PathBuf),
}

impl HttpListen {
    /// Returns the address; none for a unix socket.
    pub fn addr(&self) -> Option<SocketAddr> {
        match self {
            HttpListen::Plain(addr) | HttpListen::Secure(addr) => Some(*addr),
            HttpListen::Unix(_) => None,
        }
    }
}

/// The longest path of a unix socket that the kernel accepts, in bytes.
const UNIX_PATH: usize = 107;

impl FromStr for HttpListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address = |text: &str| text.parse::<Listen>().map(|listen| listen.0);
        if let Some(rest) = text.strip_prefix("https://") {
            return address(rest).map(HttpListen::Secure);
        }
        if let Some(rest) = text.strip_prefix("http://") {
            return address(rest).map(HttpListen::Plain);
        }
        let Some(path) = text.strip_prefix("unix:") else {
            if let Some((scheme, _)) = text.split_once("://") {
                return Err(format!("{text:?}: {scheme} is none of http, https and unix"));
            }
            return address(text).map(HttpListen::Plain);
        };
        let path = path.strip_prefix("//").unwrap_or(path);
        if !path.starts_with('/') || path.ends_with('/') || path.len() > UNIX_PATH {
            return Err(format!(
                "{text:?}: a unix socket is written like unix:/run/remora.sock, \
                 at most {UNIX_PATH} bytes"
            ));
        }
        Ok(HttpListen::Unix(PathBuf::from(path)))
    }
}

impl<'de> Deserialize<'de> for HttpListen {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

/// The address at which other agents reach this one: an IP address, an IP address and port, the
/// name of an interface, or `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advertise {
    Addr(SocketAddr),
    Ip(IpAddr),
    Interface(String),
    /// The address from which this host reaches its cluster.
    Join,
}

impl FromStr for Advertise {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(addr) = text.parse() {
            return Ok(Advertise::Addr(addr));
        }
        if let Ok(ip) = text.parse() {
            return Ok(Advertise::Ip(ip));
        }
        if text == "join" {
            return Ok(Advertise::Join);
        }
        let named = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        if !text.is_empty() && text.len() < 16 && text.chars().all(named) {
            return Ok(Advertise::Interface(text.to_owned()));
        }
        Err(format!(
            "{text:?} is neither an IP address, nor address:port, nor an interface, nor `join`"
        ))
    }
}

impl<'de> Deserialize<'de> for Advertise {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

/// A node's UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeId(pub Uuid);

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        Uuid::try_parse(text.trim()).map(NodeId).map_err(|_| {
            let why = "is no UUID: write it like 40e4a748-2192-161a-0510-9bf59fe950b5";
            de::Error::custom(format!("{text:?} {why}"))
        })
    }
}

/// `"0644"`: permission bits in octal, as `chmod` takes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mode(pub u32);

impl<'de> Deserialize<'de> for Mode {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        match u32::from_str_radix(&text, 8) {
            Ok(mode) if mode <= 0o7777 => Ok(Mode(mode)),
            _ => Err(de::Error::custom(format!(
                "{text:?} is not a file mode: write it like \"0644\""
            ))),
        }
    }
}

/// A user or group: a name or a number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountSetting(pub Account);

impl<'de> Deserialize<'de> for AccountSetting {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        match text.parse() {
            // chown(2) takes the highest number for "leave it as it is".
            Ok(u32::MAX) => Err(de::Error::custom(format!("{text} is not a user or group"))),
            Ok(id) => Ok(AccountSetting(Account::Id(id))),
            Err(_) if text.is_empty() || text.contains([':', '/', '\n']) => {
                Err(de::Error::custom(format!("{text:?} is not a valid user or group name")))
            }
            Err(_) => Ok(AccountSetting(Account::Name(text))),
        }
    }
}

/// A percentage such as `50%`.
#[derive(Debug, Clone, Copy)]
pub struct Percent(pub u8);

impl<'de> Deserialize<'de> for Percent {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let number =
            text.trim().strip_suffix('%').and_then(|number| number.trim_end().parse().ok());
        match number {
            Some(percent @ 0..=99) => Ok(Percent(percent)),
            _ => Err(de::Error::custom(format!("{text:?} is not a percentage from 0% to 99%"))),
        }
    }
}

/// A command as an argument list, never through a shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Argv(pub Vec<String>);

impl<'de> Deserialize<'de> for Argv {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let argv = Vec::<String>::deserialize(from)?;
        match argv.first() {
            Some(program) if !program.is_empty() => Ok(Argv(argv)),
            _ => Err(de::Error::custom(
                "a command is a list that begins with a program, like [\"nginx\", \"-t\"]",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_listen_parses_its_scheme() {
        let at = |text: &str| text.parse().unwrap();
        for (text, expected) in [
            ("127.0.0.1:8500", HttpListen::Plain(at("127.0.0.1:8500"))),
            ("http://localhost:8500", HttpListen::Plain(at("127.0.0.1:8500"))),
            ("https://:8501", HttpListen::Secure(at("0.0.0.0:8501"))),
            ("https://[::1]:8501", HttpListen::Secure(at("[::1]:8501"))),
            ("*:8500", HttpListen::Plain(SocketAddr::new(remora_net::wildcard_ip(), 8500))),
            ("https://*:1", HttpListen::Secure(SocketAddr::new(remora_net::wildcard_ip(), 1))),
            ("unix:/run/r.sock", HttpListen::Unix("/run/r.sock".into())),
            ("unix:///run/r.sock", HttpListen::Unix("/run/r.sock".into())),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        let long = format!("unix:/{}", "x".repeat(UNIX_PATH));
        for text in ["ftp://127.0.0.1:1", "https://web", "*:x", "unix:r.sock", "unix:/run/", &long]
        {
            assert!(text.parse::<HttpListen>().is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_keep_within_their_bounds() {
        let (small, large) = (1024, limits::QUOTA_RANGE.1);
        assert_eq!(bytes("512KiB", (1, limits::CONFIGURABLE_MAX)), Ok(512 << 10));
        assert_eq!(bytes("2GiB", limits::QUOTA_RANGE), Ok(2 << 30));
        assert_eq!(bytes(" 1kB", (1, small)), Ok(1000));
        assert_eq!(bytes("1.5 gb", limits::QUOTA_RANGE), Ok(1_500_000_000));
        assert_eq!(bytes("512Mi", limits::QUOTA_RANGE), Ok(512 << 20));
        for text in ["17MiB", "0", "1TiB", "-1", "99999999999GiB", "1.5", "1.2.3k"] {
            assert!(bytes(text, (1, limits::CONFIGURABLE_MAX)).is_err(), "{text}");
        }
        assert!(bytes(&large.to_string(), limits::QUOTA_RANGE).is_ok());
        assert!(bytes(&(large + 1).to_string(), limits::QUOTA_RANGE).is_err());
    }
}
