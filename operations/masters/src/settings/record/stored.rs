//! The stored form of the settings record.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;

use super::Record;

/// The field in which versions 0.5 and 0.6 store the settings, unless those suit version 0.4. `settings` then holds a message.
const MOVED: &str = "movedSettings";

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Record::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut json = Value::deserialize(deserializer)?;
        if let Some(settings) = json.get_mut(MOVED).map(Value::take) {
            json["settings"] = settings;
        }
        Record::deserialize(json).map_err(de::Error::custom)
    }
}
