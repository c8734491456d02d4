//! Query parameters, and the options that most endpoints share.

use std::borrow::Cow;
use std::time::Duration;

use remora_go::{duration, strconv};
use remora_http::url::{self, BadEscape};
use remora_model::limits;

use super::error::{ConsulError, Result};

/// Name and value of every parameter in order. Invalid UTF-8 is replaced.
#[derive(Debug, Clone, Default)]
pub struct Params<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Params<'a> {
    pub fn parse(query: Option<&'a str>) -> Result<Params<'a>, BadEscape> {
        let mut params = Vec::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            params.push((text(name)?, text(value)?));
        }
        Ok(Params(params))
    }

    /// Returns the first value, which is empty if the parameter has none.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_ref())
    }

    /// Returns the first value, unless it is empty.
    pub fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Returns the name and value of each parameter in order.
    pub fn iter(&self) -> impl Iterator<Item = &(Cow<'a, str>, Cow<'a, str>)> {
        self.0.iter()
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn all<'b>(&'b self, name: &'b str) -> impl Iterator<Item = &'b str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_ref())
    }

    /// Returns the parameters sorted by name alone: of equal names, the first may be the one that
    /// counts.
    pub fn by_name(&self, except: &[&str]) -> Vec<&(Cow<'a, str>, Cow<'a, str>)> {
        let mut pairs: Vec<_> =
            self.iter().filter(|(name, _)| !except.contains(&&**name)).collect();
        pairs.sort_by(|(left, _), (right, _)| left.cmp(right));
        pairs
    }

    /// Encodes the query sorted by name, as Go does.
    pub fn sorted(&self) -> String {
        let encode = |text: &str| url::encode_query(text.as_bytes());
        let pairs = self.by_name(&[]);
        let pairs = pairs.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value)));
        pairs.collect::<Vec<_>>().join("&")
    }

    /// Parses a number of 64 bits. The error has Go's text. Returns `None` if the parameter is
    /// missing.
    pub fn number(&self, name: &str) -> Result<Option<u64>> {
        let Some(text) = self.get(name) else { return Ok(None) };
        strconv::parse_uint(text)
            .map(Some)
            .map_err(|error| ConsulError::internal(error.to_string()))
    }
}

fn text(escaped: &str) -> Result<Cow<'_, str>, BadEscape> {
    Ok(match url::decode(escaped, true)? {
        Cow::Borrowed(bytes) => String::from_utf8_lossy(bytes),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()),
    })
}

/// The consistency that the client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Default,
    Consistent,
    Stale,
}

/// The options of a read that most endpoints share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    pub mode: Mode,
    /// The maximum age of a stale response that the client accepts.
    pub max_stale: Option<Duration>,
    /// Wait until the response's index is above this; 0: do not wait.
    pub index: u64,
    pub wait: Duration,
}

/// The wait time of blocking queries that do not set one.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);

impl Options {
    pub fn parse(
        params: &Params<'_>,
        cache_control: Option<&str>,
        datacenter: &str,
    ) -> Result<Options> {
        // Repeated parameters such as `tag` are compared with every row.
        let count = params.0.len();
        if count > limits::QUERY_PARAMETERS {
            let max = limits::QUERY_PARAMETERS;
            let why = format!("Request has {count} query parameters, at most {max} are allowed");
            return Err(ConsulError::bad(why));
        }
        let (mode, max_stale) = consistency(params)?;
        check_cache_control(cache_control)?;
        let (index, wait) = waiting(params)?;
        same_datacenter(params, datacenter)?;
        Ok(Options { mode, max_stale, index, wait })
    }

    /// Parses the options of reads that use only this agent's data. They have no datacenter and no
    /// consistency mode.
    pub fn of_agent(params: &Params<'_>) -> Result<Options> {
        let (index, wait) = waiting(params)?;
        Ok(Options { mode: Mode::Default, max_stale: None, index, wait })
    }
}

pub fn consistency(params: &Params<'_>) -> Result<(Mode, Option<Duration>)> {
    let max_stale = match params.non_empty("max_stale") {
        None => None,
        Some(text) => match duration::parse(text) {
            Ok(nanoseconds) => Some(duration::positive(nanoseconds).unwrap_or_default()),
            Err(_) => return Err(ConsulError::bad(format!("Invalid max_stale value {text:?}"))),
        },
    };
    let stale = params.has("stale") || max_stale.is_some();
    match (stale, params.has("consistent")) {
        (true, true) => {
            Err(ConsulError::bad("Cannot specify ?stale with ?consistent, conflicting semantics."))
        }
        (false, true) if params.has("cached") => {
            Err(ConsulError::bad("Cannot specify ?cached with ?consistent, conflicting semantics."))
        }
        (false, true) => Ok((Mode::Consistent, None)),
        (true, false) => Ok((Mode::Stale, max_stale)),
        (false, false) => Ok((Mode::Default, None)),
    }
}

/// Returns the datacenter that the request names.
pub fn datacenter<'a>(params: &'a Params<'_>) -> Option<&'a str> {
    ["datacenter", "dc"].into_iter().find_map(|name| params.non_empty(name))
}

pub fn no_path() -> ConsulError {
    ConsulError::internal("No path to datacenter")
}

/// Rejects any datacenter other than the cluster's own.
pub fn same_datacenter(params: &Params<'_>, own: &str) -> Result<()> {
    check_datacenter(datacenter(params).unwrap_or_default(), own)
}

/// Like [`same_datacenter`], for a name in a body. An empty name means the own datacenter.
pub fn check_datacenter(requested: &str, own: &str) -> Result<()> {
    if requested.is_empty() || requested == own { Ok(()) } else { Err(no_path()) }
}

/// Validates the header. A valid one has no effect, because responses are made from the state in
/// memory.
fn check_cache_control(header: Option<&str>) -> Result<()> {
    let directives = header.into_iter().flat_map(|header| header.split(','));
    for directive in directives {
        if let Some((name, value)) = directive.trim().split_once('=')
            && matches!(name.trim(), "max-age" | "stale-if-error")
            && value.trim().parse::<u64>().is_err()
        {
            return Err(ConsulError::bad("Invalid Cache-Control header."));
        }
    }
    Ok(())
}

fn waiting(params: &Params<'_>) -> Result<(u64, Duration)> {
    let wait = match params.non_empty("wait") {
        None => WAIT_DEFAULT,
        Some(text) => match duration::parse(text).ok().or_else(|| seconds(text)) {
            Some(nanoseconds) => duration::positive(nanoseconds).unwrap_or(WAIT_DEFAULT),
            None => return Err(ConsulError::bad("Invalid wait time")),
        },
    };
    let wait = wait.min(limits::WAIT_MAX);
    let index = params.non_empty("index").map_or(Ok(0), strconv::parse_uint);
    let index = index.map_err(|_| ConsulError::bad("Invalid index"))?;
    Ok((index, wait))
}

/// Parses a number without a unit, which some clients send, as seconds.
fn seconds(text: &str) -> Option<i64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    digits.then(|| duration::parse(&format!("{text}s")).ok()).flatten()
}

/// Returns the `node-meta=key:value` pairs. A node must have all of them.
pub fn node_meta(params: &Params<'_>) -> Vec<(String, String)> {
    let pairs = params.all("node-meta").map(|pair| pair.split_once(':').unwrap_or((pair, "")));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}
