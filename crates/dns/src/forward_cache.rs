//! Cache of responses of other servers, for their TTL. The time is an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;

use remora_model::limits;

/// A forwarded question. Names compare without case.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    pub name: Name,
    pub kind: RecordType,
    /// The client accepts signatures (DO).
    pub signed: bool,
    /// The client accepts data that wasn't validated (CD).
    pub unchecked: bool,
}

#[derive(Debug)]
struct Entry {
    answer: Message,
    since: Instant,
    until: Instant,
}

/// A bounded cache of upstream responses.
#[derive(Debug, Default)]
pub struct Cache {
    entries: Mutex<HashMap<Key, Entry>>,
}

impl Cache {
    /// Returns the cached response, with TTLs reduced by its age.
    pub fn get(&self, key: &Key, now: Instant) -> Option<Message> {
        let entries = self.entries.lock();
        let entry = entries.get(key).filter(|entry| now < entry.until)?;
        let mut answer = entry.answer.clone();
        let age = u32::try_from(now.duration_since(entry.since).as_secs()).unwrap_or(u32::MAX);
        let Message { answers, authorities, additionals, .. } = &mut answer;
        for record in answers.iter_mut().chain(authorities).chain(additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(answer)
    }

    pub fn put(&self, key: Key, answer: &Message, now: Instant) {
        let ttl = Duration::from_secs(cache_ttl(answer).into());
        if ttl.is_zero() || answer.metadata.truncation {
            return;
        }
        let mut entries = self.entries.lock();
        if entries.len() >= limits::DNS_FORWARD_CACHE {
            entries.retain(|_, entry| now < entry.until);
        }
        if entries.len() >= limits::DNS_FORWARD_CACHE {
            let first = entries.iter().min_by_key(|(_, entry)| entry.until);
            let first = first.map(|(key, _)| key.clone());
            first.and_then(|first| entries.remove(&first));
        }
        entries.insert(key, Entry { answer: answer.clone(), since: now, until: now + ttl });
    }
}

/// Returns the seconds for which a response may be cached, a day at most: the lowest TTL of its
/// answers. For a negative response the zone's SOA sets the time (RFC 2308, 5).
fn cache_ttl(answer: &Message) -> u32 {
    const DAY: u32 = 24 * 3600;
    let answers = answer.answers.iter().map(|record| record.ttl).min();
    let nothing = answer.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    answers.or(nothing).unwrap_or_default().min(DAY)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::SOA;

    use super::*;

    fn key(name: &str) -> Key {
        let name = Name::from_ascii(name).unwrap();
        Key { name, kind: RecordType::A, signed: false, unchecked: false }
    }

    fn answer(ttl: u32) -> Message {
        let mut message = Message::response(1, OpCode::Query);
        let data = RData::A(Ipv4Addr::LOCALHOST.into());
        message.add_answer(Record::from_rdata(key("a.test.").name, ttl, data));
        message
    }

    #[test]
    fn an_answer_is_cached_for_its_ttl_which_counts_down() {
        let (cache, now) = (Cache::default(), Instant::now());
        let after = |seconds| now + Duration::from_secs(seconds);
        cache.put(key("a.test."), &answer(60), now);
        let ttl = |name, now| cache.get(&key(name), now).map(|answer| answer.answers[0].ttl);
        assert_eq!(ttl("a.test.", now), Some(60));
        assert_eq!(ttl("A.Test.", after(20)), Some(40));
        assert_eq!(ttl("a.test.", after(60)), None);
        assert_eq!(ttl("b.test.", now), None);
        let signed = Key { signed: true, ..key("a.test.") };
        assert!(cache.get(&signed, now).is_none(), "that is another question");
        cache.put(key("b.test."), &answer(0), now);
        assert_eq!(ttl("b.test.", now), None);
        let mut cut = answer(60);
        cut.metadata.truncation = true;
        cache.put(key("b.test."), &cut, now);
        assert_eq!(ttl("b.test.", now), None);
    }

    #[test]
    fn a_negative_answer_is_cached_for_the_ttl_of_the_soa() {
        let (cache, now) = (Cache::default(), Instant::now());
        let mut nothing = Message::response(1, OpCode::Query);
        cache.put(key("a.test."), &nothing, now);
        assert!(cache.get(&key("a.test."), now).is_none());
        let zone = Name::from_ascii("test.").unwrap();
        let soa = RData::SOA(SOA::new(zone.clone(), zone.clone(), 1, 2, 3, 4, 5));
        nothing.add_authority(Record::from_rdata(zone, 60, soa));
        cache.put(key("a.test."), &nothing, now);
        assert!(cache.get(&key("a.test."), now + Duration::from_secs(4)).is_some());
        assert!(cache.get(&key("a.test."), now + Duration::from_secs(5)).is_none());
    }

    #[test]
    fn a_full_cache_evicts_the_entry_that_expires_first() {
        let (cache, now) = (Cache::default(), Instant::now());
        let name = |nth: usize| key(&format!("{nth}.test."));
        for nth in 0..limits::DNS_FORWARD_CACHE {
            cache.put(name(nth), &answer(if nth == 7 { 50 } else { 60 }), now);
        }
        cache.put(key("new.test."), &answer(60), now);
        assert!(cache.get(&name(7), now).is_none());
        assert!(cache.get(&name(0), now).is_some() && cache.get(&key("new.test."), now).is_some());
        assert_eq!(cache.entries.lock().len(), limits::DNS_FORWARD_CACHE);
    }
}
