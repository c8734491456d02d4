//! A decoded value that keeps its JSON.

use std::ops::Deref;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

/// A value that serializes as the agent has sent it, with the fields that `T` does not know.
#[derive(Debug)]
pub struct Document<T> {
    pub value: T,
    raw: Box<RawValue>,
}

impl<T> Document<T> {
    pub fn json(&self) -> Value {
        serde_json::from_str(self.raw.get()).unwrap_or_default()
    }
}

impl<T> Deref for Document<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Serialize for Document<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The raw text would not be indented.
        self.json().serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Document<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let value = serde_json::from_str(raw.get()).map_err(D::Error::custom)?;
        Ok(Document { value, raw })
    }
}

#[cfg(test)]
mod tests {
    use remora_admin_api::AgentStatus;

    use super::*;

    #[test]
    fn the_status_of_a_later_release_is_decoded_and_kept_whole() {
        let text = r#"{"later":[1],"members":[{"fault":"later","name":"s1"}],"node":"s1"}"#;
        let status: Document<AgentStatus> = serde_json::from_str(text).unwrap();
        assert!(status.node == "s1" && status.members[0].fault.is_some());
        assert_eq!(serde_json::to_string(&status).unwrap(), text);
    }
}
