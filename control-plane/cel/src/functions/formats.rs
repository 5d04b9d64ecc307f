//! Named formats: `format.dns1123Label().validate(name)`.

use api_machinery::{
    dns_1035_label_errors, dns_label_errors, dns_subdomain_errors, label_value_errors, qualified_name_errors,
};
use base64::Engine;

use super::{Row, Url};
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Timestamp, Value};

/// A named format against which strings can be validated.
pub struct Format {
    pub(crate) name: &'static str,
    /// The length of upstream's regular expression for this format, on which the cost is based.
    pub(crate) pattern_length: u64,
    errors: fn(&str) -> Vec<String>,
}

impl std::fmt::Debug for Format {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

pub(super) const ROWS: &[Row] = &[
    ("format.dns1123Label", CostRule::ONE, named::<0>, FORMAT),
    ("format.dns1123Subdomain", CostRule::ONE, named::<1>, FORMAT),
    ("format.dns1035Label", CostRule::ONE, named::<2>, FORMAT),
    ("format.qualifiedName", CostRule::ONE, named::<3>, FORMAT),
    ("format.dns1123LabelPrefix", CostRule::ONE, named::<4>, FORMAT),
    ("format.dns1123SubdomainPrefix", CostRule::ONE, named::<5>, FORMAT),
    ("format.dns1035LabelPrefix", CostRule::ONE, named::<6>, FORMAT),
    ("format.labelValue", CostRule::ONE, named::<7>, FORMAT),
    ("format.uri", CostRule::ONE, named::<8>, FORMAT),
    ("format.uuid", CostRule::ONE, named::<9>, FORMAT),
    ("format.byte", CostRule::ONE, named::<10>, FORMAT),
    ("format.date", CostRule::ONE, named::<11>, FORMAT),
    ("format.datetime", CostRule::ONE, named::<12>, FORMAT),
    ("format.named", CostRule::ONE, by_name, &["(string): optional(format)"]),
    ("validate", CostRule::Validate, validate, &["format.(string): optional(list(string))"]),
];

const FORMAT: &[&str] = &["(): format"];

static FORMATS: [Format; 13] = [
    format("dns1123Label", 30, dns_label_errors),
    format("dns1123Subdomain", 60, dns_subdomain_errors),
    format("dns1035Label", 30, dns_1035_label_errors),
    format("qualifiedName", 60, qualified_name_errors),
    format("dns1123LabelPrefix", 30, |text| dns_label_errors(&completed(text))),
    format("dns1123SubdomainPrefix", 60, |text| dns_subdomain_errors(&completed(text))),
    format("dns1035LabelPrefix", 30, |text| dns_1035_label_errors(&completed(text))),
    format("labelValue", 40, label_value_errors),
    format("uri", 1103, |text| Url::parse(text).err().into_iter().collect()),
    format("uuid", 79, |text| error_unless(is_uuid(text), "does not match the UUID format")),
    format("byte", 84, |text| {
        let decoded = base64::engine::general_purpose::STANDARD.decode(text);
        error_unless(decoded.is_ok(), "invalid base64")
    }),
    format("date", 64, |text| error_unless(Timestamp::parse_date(text).is_some(), "invalid date")),
    format("datetime", 64, |text| error_unless(Timestamp::parse(text).is_some(), "invalid datetime")),
];

const fn format(name: &'static str, pattern_length: u64, errors: fn(&str) -> Vec<String>) -> Format {
    Format { name, pattern_length, errors }
}

fn error_unless(valid: bool, why: &str) -> Vec<String> {
    if valid { Vec::new() } else { vec![why.to_owned()] }
}

/// Turns a name prefix into a complete name for validation, by replacing a trailing dash with a letter.
fn completed(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(bare) => format!("{bare}a"),
        None => text.to_owned(),
    }
}

fn is_uuid(text: &str) -> bool {
    let plain = text.replace('-', "");
    let hyphens = text.char_indices().filter(|(_, c)| *c == '-').map(|(index, _)| index);
    plain.len() == 32
        && plain.bytes().all(|byte| byte.is_ascii_hexdigit())
        && hyphens.eq([8, 13, 18, 23].into_iter().take(text.len() - 32))
}

type EvalResult<'v> = Result<Value<'v>, Error>;

fn named<'v, const FORMAT: usize>(_: &mut CostTracker, _: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Library(Library::Format(&FORMATS[FORMAT])))
}

fn by_name<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(name)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let found = FORMATS.iter().find(|format| *format.name == **name);
    Ok(Value::optional(found.map(|format| Value::Library(Library::Format(format)))))
}

fn validate<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Format(format)), Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len())?;
    let errors = (format.errors)(text);
    let errors: Vec<_> = errors.into_iter().map(Value::text).collect();
    Ok(Value::optional((!errors.is_empty()).then(|| Value::list(errors))))
}
