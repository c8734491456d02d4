//! Completes the line of a request that an edge forwards. Only the server sees its keys and decides
//! on it, so it reports both in the headers and trailers of the response. The edge removes them.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::model::limits;

use super::entry::{AuditEntry, Facts};

/// In a request: asks for a report. In a response: the report, as JSON in base64.
pub(super) const REPORT: HeaderName = HeaderName::from_static("x-remora-audit");

#[derive(Serialize, Deserialize)]
struct Report {
    facts: Facts,
    is_denied: bool,
}

/// Asks the server for a report, if the request that is being forwarded is audited.
pub(in crate::net::http) fn request_report(headers: &mut HeaderMap) {
    headers.remove(REPORT);
    AuditEntry::record(|_| _ = headers.insert(REPORT, HeaderValue::from_static("1")));
}

/// Adds the report to a server's response.
pub(super) fn add_report(facts: &Facts, headers: &mut HeaderMap) {
    let mut report = Report { facts: facts.clone(), is_denied: facts.is_denied };
    let mut json = serde_json::to_vec(&report).unwrap_or_default();
    if json.len() > limits::AUDIT_REPORT {
        *report.facts.keys_omitted.get_or_insert(0) += facts.keys.len() + facts.targets.len();
        report.facts.targets.clear();
        report.facts.keys.clear();
        report.facts.leases.clear();
        json = serde_json::to_vec(&report).unwrap_or_default();
    }
    if let Ok(value) = HeaderValue::try_from(BASE64_STANDARD.encode(json)) {
        headers.insert(REPORT, value);
    }
}

/// Moves the report from a server's response to the entry of the request. Older servers send none.
pub(in crate::net::http) fn take_report(headers: &mut HeaderMap) {
    let json = headers.remove(REPORT).and_then(|value| BASE64_STANDARD.decode(value).ok());
    let report = json.and_then(|json| serde_json::from_slice::<Report>(&json).ok());
    let Some(Report { mut facts, is_denied }) = report else { return };
    AuditEntry::record(|entry| {
        let mut record = entry.lock();
        let keys = std::mem::take(&mut facts.keys);
        let own = std::mem::take(&mut record.facts);
        record.facts = Facts {
            user: facts.user.take().or(own.user),
            token: facts.token.take().or(own.token),
            keys: own.keys,
            range: facts.range || own.range,
            is_denied: own.is_denied,
            ..facts
        };
        keys.into_iter().for_each(|key| record.add_key(key));
        drop(record);
        if is_denied {
            entry.deny();
        }
    });
}
