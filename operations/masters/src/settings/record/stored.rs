//! The stored form of the settings record.
//!
//! Xebec 0.4 ignores settings that it does not know, so it would serve every cluster with the one Kubernetes version that it supports. For
//! as long as that would be wrong for this cluster, the field that 0.4 reads holds an explanatory message instead of the settings. That
//! makes 0.4 fail to start, with an error that quotes the message.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;

use super::Record;

const SETTINGS: &str = "settings";
/// The JSON field that holds the cluster's settings while the cluster is incompatible with Xebec 0.4. The usual field, [`SETTINGS`], then
/// holds a message in place of the settings, so that a master of version 0.4 fails to start.
const MOVED: &str = "movedSettings";

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut json = Record::serialize(self, serde_json::value::Serializer).map_err(ser::Error::custom)?;
        if !self.suits_older_masters() {
            let sentence = format!(
                "nothing is damaged: this cluster has Kubernetes {}, or is leaving a later version, and needs Xebec 0.5 or later",
                self.settings.features()
            );
            json[MOVED] = std::mem::replace(&mut json[SETTINGS], sentence.into());
        }
        json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut json = Value::deserialize(deserializer)?;
        if let Some(settings) = json.get_mut(MOVED).map(Value::take) {
            json[SETTINGS] = settings;
        }
        Record::deserialize(json).map_err(de::Error::custom)
    }
}
