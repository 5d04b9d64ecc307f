//! Conversions between types: `int('12')`, `string(1.5)`, `type(x)`.

use super::{Library, Text, Timestamp, Value, display, parse_duration};
use crate::error::Error;

/// The name that `type(value)` gives.
pub(crate) fn type_name(value: &Value<'_>) -> Text<'static> {
    Text::Borrowed(match value {
        Value::Null => "null_type",
        Value::Bool(_) => "bool",
        Value::Int(_) => "int",
        Value::Uint(_) => "uint",
        Value::Double(_) => "double",
        Value::String(_) => "string",
        Value::Bytes(_) => "bytes",
        Value::Duration(_) => "google.protobuf.Duration",
        Value::Timestamp(_) => "google.protobuf.Timestamp",
        Value::List(_) => "list",
        Value::Map(_) => "map",
        Value::Optional(_) => "optional_type",
        Value::Type(_) => "type",
        Value::Variables => "kubernetes.variables",
        Value::Unknown(_) => "unknown",
        Value::Message(message) => return Text::Shared(message.name.clone()),
        Value::Library(library) => match library {
            Library::Quantity(_) => "kubernetes.Quantity",
            Library::Url(_) => "kubernetes.URL",
            Library::Ip(_) => "net.IP",
            Library::Cidr(_) => "net.CIDR",
            Library::Semver(_) => "kubernetes.Semver",
            Library::Format(_) => "kubernetes.NamedFormat",
            Library::Authorization(authorization) => authorization.type_name(),
            Library::Decision(_) => "kubernetes.authorization.Decision",
        },
    })
}

/// Converts a CEL value to the type named `to`, such as `int`, `string` or `google.protobuf.Duration`.
pub(crate) fn convert<'v>(value: &Value<'v>, to: &'static str) -> Result<Value<'v>, Error> {
    let converted = match to {
        "int" => int(value)?,
        "uint" => uint(value)?,
        "double" => double(value),
        "bool" => match value {
            Value::String(text) => api_machinery::parse_bool(text).map(Value::Bool),
            Value::Bool(_) => Some(value.clone()),
            _ => None,
        },
        "bytes" => match value {
            Value::String(text) => Some(Value::Bytes(text.as_bytes().into())),
            Value::Bytes(_) => Some(value.clone()),
            _ => None,
        },
        "string" => string(value)?,
        "google.protobuf.Duration" => match value {
            Value::String(text) => parse_duration(text).map(Value::Duration),
            Value::Duration(_) => Some(value.clone()),
            Value::Int(nanoseconds) => Some(Value::Duration(*nanoseconds)),
            _ => None,
        },
        "google.protobuf.Timestamp" => match value {
            Value::String(text) => Timestamp::parse(text).map(Value::Timestamp),
            Value::Timestamp(_) => Some(value.clone()),
            Value::Int(seconds) => Some(Value::Timestamp(Timestamp::from_seconds(*seconds)?)),
            _ => None,
        },
        _ => None,
    };
    converted.ok_or_else(|| {
        let from = type_name(value);
        format!("type conversion error from '{}' to '{to}'", &*from).into()
    })
}

fn int<'v>(value: &Value<'v>) -> Result<Option<Value<'v>>, Error> {
    let overflow = || Error::from("integer overflow");
    Ok(match value {
        Value::Int(_) => Some(value.clone()),
        Value::Uint(value) => Some(Value::Int(i64::try_from(*value).map_err(|_| overflow())?)),
        Value::Double(value) => {
            // Both ends are left out: they are where rounding begins.
            if value.is_nan() || *value <= i64::MIN as f64 || *value >= i64::MAX as f64 {
                return Err(overflow());
            }
            Some(Value::Int(*value as i64))
        }
        Value::Duration(nanoseconds) => Some(Value::Int(*nanoseconds)),
        Value::Timestamp(time) => Some(Value::Int(time.seconds())),
        Value::String(text) => text.parse().ok().map(Value::Int),
        _ => None,
    })
}

fn uint<'v>(value: &Value<'v>) -> Result<Option<Value<'v>>, Error> {
    let overflow = || Error::from("unsigned integer overflow");
    Ok(match value {
        Value::Uint(_) => Some(value.clone()),
        Value::Int(value) => Some(Value::Uint(u64::try_from(*value).map_err(|_| overflow())?)),
        Value::Double(value) => {
            if value.is_nan() || *value < 0.0 || *value >= u64::MAX as f64 {
                return Err(overflow());
            }
            Some(Value::Uint(*value as u64))
        }
        Value::String(text) if !text.starts_with('+') => text.parse().ok().map(Value::Uint),
        _ => None,
    })
}

fn double<'v>(value: &Value<'v>) -> Option<Value<'v>> {
    Some(Value::Double(match value {
        Value::Double(value) => *value,
        Value::Int(value) => *value as f64,
        Value::Uint(value) => *value as f64,
        Value::String(text) => text.parse().ok()?,
        _ => return None,
    }))
}

fn string<'v>(value: &Value<'v>) -> Result<Option<Value<'v>>, Error> {
    Ok(match value {
        Value::String(_) => Some(value.clone()),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Some(Value::text(text.to_owned())),
            Err(_) => return Err("invalid UTF-8 in bytes, cannot convert to string".into()),
        },
        Value::Bool(_)
        | Value::Int(_)
        | Value::Uint(_)
        | Value::Double(_)
        | Value::Duration(_)
        | Value::Timestamp(_)
        | Value::Type(_)
        | Value::Library(Library::Ip(_) | Library::Cidr(_)) => Some(Value::text(display(value)?)),
        _ => None,
    })
}
