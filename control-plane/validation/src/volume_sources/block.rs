//! Validation of the volume sources for disks that are attached to a node: by a cloud, over a network or over Fibre Channel.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::{Errors, VolumeOwner};

/// The maximum combined length of an iSCSI volume's name and its target portal. It applies only if `initiatorName` is set.
const NAMED_INITIATOR_LIMIT: usize = 64;

pub(super) fn partition(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let number = value.number(&["partition"]).unwrap_or_default();
    if !(0..=255).contains(&number) {
        let detail = "must be between 1 and 255, inclusive";
        errors.push(FieldError::invalid(&path.child("partition"), number, detail));
    }
}

fn unit_number(number: i64, path: &FieldPath<'_>, errors: &mut Errors) {
    if !(0..=255).contains(&number) {
        let detail = "must be between 0 and 255, inclusive";
        errors.push(FieldError::invalid(&path.child("lun"), number, detail));
    }
}

pub(super) fn fibre_channel(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let names = value.list(&["targetWWNs"]);
    let names_path = path.child("targetWWNs");
    match (names.is_empty(), value.list(&["wwids"]).is_empty()) {
        (true, true) => {
            let detail = "must specify either targetWWNs or wwids, but not both";
            errors.push(FieldError::required(&names_path, detail));
        }
        (false, false) => {
            let detail = "targetWWNs and wwids can not be specified simultaneously";
            errors.push(FieldError::invalid(&names_path, names, detail));
        }
        _ => {}
    }
    match value.number(&["lun"]) {
        _ if names.is_empty() => {}
        Some(number) => unit_number(number, path, errors),
        None => errors.push(FieldError::required(&path.child("lun"), "lun is required if targetWWNs is specified")),
    }
}

pub(super) fn iscsi(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let initiator = value.field(&["initiatorName"]).and_then(Value::as_str);
    if let (VolumeOwner::PersistentVolume { name }, Some(_)) = (holder, initiator) {
        let portal = value.text(&["targetPortal"]);
        if name.len() + 1 + portal.len() > NAMED_INITIATOR_LIMIT {
            let detail = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                          iscsi.initiatorName is specified.";
            let path = path.child("targetportal");
            errors.push(FieldError::invalid(&path, portal, detail));
        }
    }
    match value.text(&["iqn"]) {
        "" => errors.push(FieldError::required(&path.child("iqn"), "")),
        name => initiator_name(name, holder, &path.child("iqn"), errors),
    }
    unit_number(value.number(&["lun"]).unwrap_or_default(), path, errors);
    let authenticates = value.flag(&["chapAuthDiscovery"]) || value.flag(&["chapAuthSession"]);
    match value.field(&["secretRef"]) {
        None if authenticates => {
            errors.push(FieldError::required(&path.child("secretRef"), ""));
        }
        Some(secret) if !holder.is_pod() && secret.text(&["name"]).is_empty() => {
            errors.push(FieldError::required(&path.child("secretRef.name"), ""));
        }
        _ => {}
    }
    if let Some(name) = initiator {
        initiator_name(name, holder, &path.child("initiatorname"), errors);
    }
}

/// Validates the name of an iSCSI initiator or target (RFC 3721).
fn initiator_name(name: &str, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    const FORMAT: &str = "must be valid format";
    let detail = match name.get(..3) {
        Some("iqn") if is_qualified(name) => return,
        Some("eui") if has_digits(name, 16) => return,
        Some("naa") if has_digits(name, 32) => return,
        Some("iqn" | "eui" | "naa") => FORMAT.to_owned(),
        _ if holder.is_pod() => format!("{FORMAT} starting with iqn, eui, or naa"),
        _ => FORMAT.to_owned(),
    };
    errors.push(FieldError::invalid(path, name, detail));
}

/// Returns whether the name is an iSCSI qualified name, such as `iqn.2001-04.com.example:storage`.
fn is_qualified(name: &str) -> bool {
    let owner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    let unique = |c: char| !c.is_ascii_whitespace() && !",;*&$|".contains(c);
    name.match_indices("iqn.").any(|(at, prefix)| {
        let rest = &name[at + prefix.len()..];
        let Some((left, right)) = rest.split_once(':') else {
            return false;
        };
        let date = left.as_bytes();
        let is_dated = date.len() > 8
            && date[..8].iter().enumerate().all(|(i, byte)| match i {
                4 => *byte == b'-',
                7 => *byte == b'.',
                _ => byte.is_ascii_digit(),
            });
        is_dated && date[8..].iter().copied().all(owner) && !right.is_empty() && right.chars().all(unique)
    })
}

/// Returns whether an `eui.` or `naa.` name has `count` letters and digits after its prefix.
fn has_digits(name: &str, count: usize) -> bool {
    let digits = name.as_bytes().get(4..).unwrap_or_default();
    digits.len() == count && digits.iter().all(u8::is_ascii_alphanumeric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iscsi_names_may_be_iqn_eui_or_naa() {
        for (name, is_right) in [
            ("iqn.2001-04.com.example:storage.disk", true),
            ("iqn.2001-04.com.example", false),
            ("iqn.2001-04.com.example:a b", false),
            ("iqn.201-04.com.example:a", false),
            ("eui.0123456789ABCDEF", true),
            ("eui.0123456789ABCDE", false),
            ("naa.62004567BA64678D0123456789ABCDEF", true),
            ("x", false),
            ("é", false),
        ] {
            let mut errors = Errors::new();
            let path = FieldPath::root("iqn");
            initiator_name(name, VolumeOwner::Pod, &path, &mut errors);
            assert_eq!(errors.is_empty(), is_right, "{name}");
        }
    }
}
