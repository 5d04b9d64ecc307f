//! Renders a change of an object as a unified diff of YAML. It does no I/O.

use std::time::Duration;

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::Value;
use similar::TextDiff;

use crate::states::{States, content};

/// The time limit for computing a diff. After it the diff is still correct, but no longer minimal.
const TIMEOUT: Duration = Duration::from_millis(100);
/// The maps of a Secret whose values are hidden in a diff. Annotations are included because tools copy a Secret's data into them.
const HIDDEN: [&str; 2] = ["/data", "/metadata/annotations"];
/// The path of kubectl's last-applied annotation. A diff leaves it out, because it would repeat every change in one long line.
const LAST_APPLIED: [&str; 3] = ["metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration"];

pub(crate) fn unified(states: &States, hides_values: bool) -> String {
    let (mut before, mut after) = (content(&states.before), content(&states.after));
    for map in HIDDEN.iter().filter(|_| hides_values) {
        for (key, value) in members(&mut after, map) {
            let earlier = before.pointer(map).and_then(|map| map.get(key));
            *value =
                if earlier.is_some_and(|earlier| earlier != &*value) { "(hidden, changed)" } else { "(hidden)" }.into();
        }
        members(&mut before, map).for_each(|(_, value)| *value = "(hidden)".into());
    }
    let (before, after) = (yaml(before), yaml(after));
    TextDiff::configure().timeout(TIMEOUT).diff_lines(&before, &after).unified_diff().to_string()
}

fn members<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = (&'a String, &'a mut Value)> {
    object.pointer_mut(pointer).and_then(Value::as_object_mut).into_iter().flatten()
}

fn yaml(mut content: Value) -> String {
    content.remove_field(&LAST_APPLIED);
    for parent in [&LAST_APPLIED[..2], &LAST_APPLIED[..1]] {
        if content.map(parent).is_some_and(serde_json::Map::is_empty) {
            content.remove_field(parent);
        }
    }
    if content.as_object().is_some_and(serde_json::Map::is_empty) {
        return String::new();
    }
    content.sort_all_objects();
    serde_saphyr::to_string(&content).unwrap_or_else(|_| format!("{content:#}\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secret_diff_shows_changed_keys_but_no_values() {
        let secret = |password| json!({"metadata": {"annotations": {"copy": password}}, "data": {"password": password, "user": "MARK0"}});
        let mut states = States { before: secret("MARK1"), after: secret("MARK2") };
        let hidden = unified(&states, true);
        assert!(
            hidden.contains("\n+  password: ") && hidden.contains("\n   user: ") && !hidden.contains("MARK"),
            "{hidden}"
        );
        assert!(unified(&states, false).contains("-  password: MARK1\n+  password: MARK2\n"));
        states.after = Value::Null;
        let deleted = unified(&states, true);
        assert!(deleted.lines().skip(1).all(|line| line.starts_with('-') && !line.contains("MARK")), "{deleted}");
    }
}
