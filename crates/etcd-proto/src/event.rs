//! The message of a watch's event.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, WireType};
use serde::de::Error as _;
use serde::ser::{Error as _, SerializeStruct as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::KeyValue;

/// An event in etcd's format. It replaces the generated type, which is encoded again for each
/// watch.
#[derive(Clone, Default)]
pub struct Event(Arc<Encodings>);

#[derive(Default)]
struct Encodings {
    body: Body,
    protobuf: OnceLock<Bytes>,
    json: OnceLock<Option<Box<RawValue>>>,
}

/// The fields of the message.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
struct Body {
    /// 0: put, 1: delete.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
    #[prost(message, optional, tag = "3")]
    prev_kv: Option<KeyValue>,
}

const PUT: i32 = 0;
const DELETE: i32 = 1;

impl Event {
    pub fn put(kv: KeyValue, prev_kv: Option<KeyValue>) -> Event {
        Event::of(PUT, kv, prev_kv)
    }

    pub fn delete(kv: KeyValue, prev_kv: Option<KeyValue>) -> Event {
        Event::of(DELETE, kv, prev_kv)
    }

    fn of(kind: i32, kv: KeyValue, prev_kv: Option<KeyValue>) -> Event {
        Event(Arc::new(Encodings {
            body: Body { kind, kv: Some(kv), prev_kv },
            ..Encodings::default()
        }))
    }

    pub fn is_put(&self) -> bool {
        self.0.body.kind == PUT
    }

    pub fn kv(&self) -> Option<&KeyValue> {
        self.0.body.kv.as_ref()
    }

    pub fn prev_kv(&self) -> Option<&KeyValue> {
        self.0.body.prev_kv.as_ref()
    }

    pub fn protobuf(&self) -> &Bytes {
        self.0.protobuf.get_or_init(|| self.0.body.encode_to_vec().into())
    }

    /// Returns the approximate memory use in bytes, with all encodings.
    pub fn weight(&self) -> usize {
        let Body { kv, prev_kv, .. } = &self.0.body;
        let rows: usize = kv.iter().chain(prev_kv).map(|kv| kv.key.len() + kv.value.len()).sum();
        size_of::<Encodings>() + 4 * rows
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.body.fmt(f)
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Event) -> bool {
        self.0.body == other.0.body
    }
}

impl Eq for Event {}

impl Hash for Event {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.body.hash(state);
    }
}

impl Message for Event {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put_slice(self.protobuf());
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        let mut body = self.0.body.clone();
        body.merge_field(tag, wire_type, buf, ctx)?;
        self.0 = Arc::new(Encodings { body, ..Encodings::default() });
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        self.protobuf().len()
    }

    fn clear(&mut self) {
        *self = Event::default();
    }
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = self.0.json.get_or_init(|| to_raw_value(&self.0.body).ok());
        match json {
            Some(json) => json.serialize(serializer),
            None => Err(S::Error::custom("cannot encode the event as JSON")),
        }
    }
}

impl<'de> Deserialize<'de> for Event {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Event, D::Error> {
        #[derive(Deserialize)]
        struct EventJson {
            #[serde(default, rename = "type")]
            kind: Option<String>,
            kv: Option<KeyValue>,
            prev_kv: Option<KeyValue>,
        }
        let EventJson { kind, kv, prev_kv } = EventJson::deserialize(deserializer)?;
        let kind = match kind.as_deref() {
            None | Some("PUT") => PUT,
            Some("DELETE") => DELETE,
            Some(other) => return Err(D::Error::custom(format!("unknown event type {other:?}"))),
        };
        Ok(Event(Arc::new(Encodings { body: Body { kind, kv, prev_kv }, ..Encodings::default() })))
    }
}

impl Serialize for Body {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Event", 3)?;
        // Default values are omitted, so the type of a put is never written.
        if self.kind == DELETE {
            fields.serialize_field("type", "DELETE")?;
        }
        if let Some(kv) = &self.kv {
            fields.serialize_field("kv", kv)?;
        }
        if let Some(prev_kv) = &self.prev_kv {
            fields.serialize_field("prev_kv", prev_kv)?;
        }
        fields.end()
    }
}
