//! The paths of the JSON gateway. Pure.

use std::borrow::Cow;

use remora_http::url;

/// The result of parsing a request's path.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GatewayRoute<'a> {
    /// The decoded path below `/v3/`.
    Below(Cow<'a, str>),
    /// The canonical form of the path, to which the client is redirected.
    Redirect(String),
    Unknown,
}

/// Parses a path. `/v3beta` is the same as `/v3`.
pub(super) fn route_of(path: &str) -> GatewayRoute<'_> {
    if path == "/v3" || path == "/v3beta" {
        return GatewayRoute::Redirect(format!("{path}/"));
    }
    if !path.contains(['%', '.']) && !path.contains("//") {
        let below = gateway_call(path);
        return below
            .map_or(GatewayRoute::Unknown, |below| GatewayRoute::Below(Cow::Borrowed(below)));
    }
    let Ok(decoded) = url::decode(path, false) else { return GatewayRoute::Unknown };
    if let Some(clean) = url::clean(&decoded) {
        return GatewayRoute::Redirect(url::encode_path(&clean));
    }
    let text = std::str::from_utf8(&decoded).ok();
    let below = text.and_then(gateway_call).map(str::to_owned);
    below.map_or(GatewayRoute::Unknown, |below| GatewayRoute::Below(Cow::Owned(below)))
}

/// Returns the part of a path that follows a prefix of the JSON gateway.
pub(super) fn gateway_call(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_read_as_etcd_reads_it() {
        let here = |path| GatewayRoute::Below(Cow::Borrowed(path));
        let moved = |path: &str| GatewayRoute::Redirect(path.to_owned());
        let cases = [
            ("/v3/kv/range", here("kv/range")),
            ("/v3beta/kv/range", here("kv/range")),
            ("/v3/kv/%72ange", here("kv/range")),
            ("/v3/kv/range/", here("kv/range/")),
            ("/v3", moved("/v3/")),
            ("/v3//kv/range", moved("/v3/kv/range")),
            ("/v3/kv/range/../put", moved("/v3/kv/put")),
            ("/v3/kv/%2e%2e/a%20b", moved("/v3/a%20b")),
            ("/v3alpha/kv/range", GatewayRoute::Unknown),
            ("/v3/kv/%zz", GatewayRoute::Unknown),
        ];
        for (path, wanted) in cases {
            assert_eq!(route_of(path), wanted, "{path}");
        }
    }
}
