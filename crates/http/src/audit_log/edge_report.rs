//! Completes the line of a request that an edge forwards. Only the server sees its keys and decides
//! on it, so it reports both in the headers and trailers of the response. The edge removes them.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use remora_model::limits;

use super::entry::{AuditEntry, Facts};
use super::line::{PendingLine, keys_size, range_text};

/// In a request: asks for a report. In a response: the report, as JSON in base64.
pub(super) const REPORT: HeaderName = HeaderName::from_static("x-remora-audit");

#[derive(Serialize, Deserialize)]
struct Report {
    facts: Facts,
    is_denied: bool,
}

/// Asks the server for a report, if the request that is being forwarded is audited.
pub(crate) fn request_report(headers: &mut HeaderMap) {
    headers.remove(REPORT);
    AuditEntry::record(|_| _ = headers.insert(REPORT, HeaderValue::from_static("1")));
}

/// Adds the report to a server's response.
pub(super) fn add_report(line: &PendingLine, headers: &mut HeaderMap) {
    let encode = |facts: Facts| {
        serde_json::to_vec(&Report { facts, is_denied: line.facts.is_denied }).unwrap_or_default()
    };
    // This runs on a thread of the runtime, so keys that cannot fit are not converted.
    let may_fit =
        keys_size(&line.keys) <= limits::AUDIT_REPORT && line.facts.size() <= limits::AUDIT_REPORT;
    let complete = may_fit.then(|| {
        let keys = line.keys.iter().map(|range| range_text(range).into()).collect();
        encode(Facts { keys, ..line.facts.clone() })
    });
    let json = complete.filter(|json| json.len() <= limits::AUDIT_REPORT).unwrap_or_else(|| {
        let mut facts = line.facts.clone();
        facts.omit(line.keys.len() + facts.targets.len() + facts.leases.len());
        facts.targets.clear();
        facts.leases.clear();
        encode(facts)
    });
    if let Ok(value) = HeaderValue::try_from(BASE64_STANDARD.encode(json)) {
        headers.insert(REPORT, value);
    }
}

/// Moves the report from a server's response to the entry of the request. Older servers send none.
pub(crate) fn take_report(headers: &mut HeaderMap) {
    let json = headers.remove(REPORT).and_then(|value| BASE64_STANDARD.decode(value).ok());
    let report = json.and_then(|json| serde_json::from_slice::<Report>(&json).ok());
    let Some(Report { mut facts, is_denied }) = report else { return };
    AuditEntry::record(|entry| {
        let mut record = entry.lock();
        let keys = std::mem::take(&mut facts.keys);
        let own = std::mem::take(&mut record.line.facts);
        record.line.facts = Facts {
            user: facts.user.take().or(own.user),
            token: facts.token.take().or(own.token),
            range: facts.range || own.range,
            is_denied: own.is_denied,
            ..facts
        };
        keys.iter().for_each(|key| record.add_key(key.as_bytes()));
        drop(record);
        if is_denied {
            entry.deny();
        }
    });
}
