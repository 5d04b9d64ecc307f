//! Decodes the union fields of a CRD's schema, which hold either a nested schema or another kind of value.

use serde_json::Value;

use super::{DecodeError, Decoder};
use crate::schema::{Definition, Type};

impl Decoder<'_> {
    /// Decodes a free-form value. If its type is one of the unions `JSONSchemaPropsOr…`, a JSON schema in it is decoded as
    /// `JSONSchemaProps`. Unknown fields of that schema are dropped silently, as upstream's custom decoders do.
    pub(super) fn union(&mut self, definition: &Definition, value: &mut Value) -> Result<(), DecodeError> {
        let Some((package, other)) = definition.name.split_once("JSONSchemaPropsOr") else {
            return Ok(());
        };
        let name = format!("{package}JSONSchemaProps");
        let props = Type::Struct(self.schema.named(&name).expect("defined beside its unions"));
        let known = self.unknown.len();
        match value {
            Value::Object(_) => self.value(props, value, None)?,
            Value::Array(items) if other == "Array" => self.list(props, items, None)?,
            Value::Bool(_) => {}
            _ if other == "Bool" => {
                let text = "boolean or JSON schema expected";
                return Err(DecodeError::Text(text.to_owned()));
            }
            _ => {}
        }
        self.unknown.truncate(known);
        Ok(())
    }
}
