//! Applies `translate_wan_addrs` to rows, and to a forwarded response.

use axum::body::Body;
use http::Response;
use serde::de::Error as _;
use serde_json::de::SliceRead;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use remora_model::{SortedMap, check_json_tree, limits};

use crate::json::for_each;

/// Returns the tags that other datacenters use in place of an address, the preferred one first.
fn wan_tags(address: &str) -> [&'static str; 2] {
    ["wan", if address.contains(':') { "wan_ipv6" } else { "wan_ipv4" }]
}

/// Returns the replacement of a row's address. DNS also answers with the LAN address of the other
/// family, so that is replaced here.
pub fn use_wan<T: Clone>(tagged: &mut SortedMap<T>, address: &str) -> Option<T> {
    let other = if address.contains(':') { "ipv4" } else { "ipv6" };
    if let Some(wan) = tagged.get(&format!("wan_{other}")).cloned() {
        tagged.insert(format!("lan_{other}"), wan);
    }
    wan_tags(address).iter().find_map(|tag| tagged.get(tag)).cloned()
}

pub async fn response(remote: Response<Body>) -> Result<Response<Body>, String> {
    let (parts, body) = remote.into_parts();
    let body = axum::body::to_bytes(body, limits::LINK_BUFFERED).await;
    let body = body.map_err(|why| why.to_string())?;
    let translated = translate_body(&body).map_err(|why| why.to_string())?;
    Ok(Response::from_parts(parts, Body::from(translated)))
}

/// Translates a list item by item, because a tree takes many times the memory of its text.
fn translate_body(body: &[u8]) -> serde_json::Result<String> {
    if !body.trim_ascii_start().starts_with(b"[") {
        return translate_text(body);
    }
    let mut output = String::from("[");
    for_each::<&RawValue, serde_json::Error>(SliceRead::new(body), |item| {
        if output.len() > 1 {
            output.push(',');
        }
        output.push_str(&translate_text(item.get().as_bytes())?);
        Ok(())
    })?;
    output.push(']');
    Ok(output)
}

fn translate_text(text: &[u8]) -> serde_json::Result<String> {
    check_json_tree(text).map_err(serde_json::Error::custom)?;
    let mut json: Value = serde_json::from_slice(text)?;
    translate(&mut json);
    Ok(json.to_string())
}

/// The parser limits the depth.
fn translate(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(translate),
        Value::Object(fields) => {
            // A row of `/v1/catalog/service` has both a node's fields and a service's.
            translate_row(fields, "");
            translate_row(fields, "Service");
            fields.values_mut().for_each(translate);
        }
        _ => {}
    }
}

fn translate_row(fields: &mut Map<String, Value>, prefix: &str) {
    let tagged = fields.get(&format!("{prefix}TaggedAddresses"));
    let own = fields.get(&format!("{prefix}Address")).and_then(Value::as_str).unwrap_or_default();
    let (address, port) = match wan_tags(own).iter().find_map(|tag| tagged?.get(tag)) {
        Some(wan) if wan.is_object() => (wan["Address"].as_str(), wan["Port"].as_i64()),
        Some(wan) => (wan.as_str(), None),
        None => return,
    };
    if let Some(address) = address.filter(|address| !address.is_empty()).map(Value::from) {
        fields.insert(format!("{prefix}Address"), address);
    }
    if let Some(port) = port.filter(|port| *port != 0) {
        fields.insert(format!("{prefix}Port"), port.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_on_a_tree_applies_to_each_item_of_a_list() {
        let list = format!("[{}0]", r#"{"":0},"#.repeat(60_000));
        assert_eq!(translate_body(list.as_bytes()).unwrap(), list);
        for text in [format!("[{list}]"), format!(r#"{{"Nodes":{list}}}"#)] {
            let error = translate_body(text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("once it is decoded"), "{error}");
        }
    }
}
