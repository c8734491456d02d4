//! Sprig's functions for URLs and host names.

use super::words::prefixed;
use crate::go::functions::{Function, function};
use crate::go::types::{DICT, Type};
use crate::go::value::{Key, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("urlParse", &[Type::Text], |_, a| Ok(parse(a.text(0)))),
    function("urlJoin", &[DICT], |_, a| {
        let map = a.map(0)?;
        map.entries.borrow().values().try_for_each(Value::require_utf8)?;
        let part = |name: &str| {
            map.get(name).and_then(|value| value.as_text().cloned()).unwrap_or_else(|| "".into())
        };
        let [scheme, user, host] = ["scheme", "userinfo", "host"].map(part);
        let scheme = if scheme.is_empty() { String::new() } else { format!("{scheme}:") };
        let user = if user.is_empty() { String::new() } else { format!("{user}@") };
        let opaque = part("opaque");
        let path = part("path");
        let place = match (&*opaque, &*host) {
            ("", "") if scheme.is_empty() || user.is_empty() => path.to_string(),
            ("", _) if path.is_empty() || path.starts_with('/') => format!("//{user}{host}{path}"),
            ("", _) => format!("//{user}{host}/{path}"),
            (opaque, _) => opaque.to_owned(),
        };
        let (query, fragment) = (prefixed('?', &part("query")), prefixed('#', &part("fragment")));
        Ok(Value::text(format!("{scheme}{place}{query}{fragment}")))
    }),
    function("getHostByName", &[Type::Text], |m, a| {
        let found = m.session.host.lookup(a.text(0))?;
        Ok(Value::text(found.first().map_or_else(String::new, ToString::to_string)))
    }),
];

fn parse(url: &str) -> Value {
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let is_scheme = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    let (scheme, rest) = rest.split_once(':').filter(|(s, _)| is_scheme(s)).unwrap_or(("", rest));
    let (place, path, opaque) = match rest.strip_prefix("//") {
        Some(rest) => {
            let (place, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (place, path, "")
        }
        None if !scheme.is_empty() && !rest.starts_with('/') => ("", "", rest),
        None => ("", rest, ""),
    };
    let (user, host) = place.rsplit_once('@').unwrap_or(("", place));
    let name = match host.strip_prefix('[').and_then(|host| host.split_once(']')) {
        Some((name, _)) => name,
        None => host.split(':').next().unwrap_or(host),
    };
    let parts = [
        ("scheme", scheme),
        ("host", host),
        ("hostname", name),
        ("path", path),
        ("query", query),
        ("opaque", opaque),
        ("fragment", fragment),
        ("userinfo", user),
    ];
    Value::dict(parts.map(|(name, part)| (Key::text(name), Value::text(part))).into())
}
