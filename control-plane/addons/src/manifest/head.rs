//! Reads the type and the metadata of a document whose other fields only Helm's YAML parser accepts.
//!
//! A forged record of a release must not name one object here and another to Helm. So a document is read only if each of its lines that
//! is not indented starts a field with a plain and unique key. Helm can then find no field that this module misses.

use std::collections::BTreeMap;

use serde_json::Value;

const FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// What Helm reads as a line break or skips at the start of a line, besides `\n` and `\r\n`.
const HIDDEN_BREAKS: [char; 5] = ['\r', '\u{85}', '\u{2028}', '\u{2029}', '\u{feff}'];

/// Returns an object with at least the fields `apiVersion`, `kind` and `metadata` of the document, or `None` if they are not certain.
pub fn read(document: &str) -> Option<Value> {
    // JSON may be indented by tabs, and has no line that stands by itself.
    if let Ok(object) = serde_json::from_str(document) {
        return Some(object);
    }
    let fields = fields(document).filter(|fields| !fields.contains_key("items"))?;
    let value = |name: &str| {
        let mut object = api_server::parse_yaml_leniently(fields.get(&name.to_lowercase())?).ok()?;
        Some(object.get_mut(name)?.take())
    };
    FIELDS.into_iter().map(|name| Some((name, value(name)?))).collect()
}

/// Returns the lines of each field by its key. The keys are in lower case, because Helm ignores their case.
fn fields(document: &str) -> Option<BTreeMap<String, String>> {
    let (mut fields, mut key) = (BTreeMap::<String, String>::new(), String::new());
    for line in document.lines() {
        // Helm begins another document at `---`, whatever follows.
        if line.contains(HIDDEN_BREAKS) || line.starts_with("---") {
            return None;
        }
        let is_content = line.trim_start().starts_with(|first| first != '#');
        if is_content && !line.starts_with([' ', '\t', '-']) {
            let (name, _) = line.split_once(':')?;
            key = name.to_lowercase();
            if !name.bytes().all(|byte| byte.is_ascii_alphanumeric())
                || fields.insert(key.clone(), String::new()).is_some()
            {
                return None;
            }
        }
        match fields.get_mut(&key) {
            Some(text) => text.extend([line, "\n"]),
            None if is_content => return None,
            None => {}
        }
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use api_machinery::ObjectExt;

    use crate::manifest::rendered;

    const HEAD: &str = "# Source: app/templates/pod.yaml\napiVersion: v1\nkind: Pod\nmetadata:\n  name: a\n";
    const INVALID: &str = "spec:\n  command: [cat, -]\n";

    #[test]
    fn object_is_found_in_yaml_that_only_helm_accepts() {
        let aliases = format!("spec:\n  a: &a 1\n  b: [{}]\n", "*a, ".repeat(200));
        let bodies = [INVALID, "data:\n  a: \"it\\'s\"\n", "data:\n  a: \"b\"# c\n", "rules:\n- [cat, -]\n", &aliases];
        let json = "{\n\t\"apiVersion\": \"v1\",\n\t\"kind\": \"Pod\",\n\t\"metadata\": {\"name\": \"a\"}\n}";
        for text in
            bodies.map(|body| format!("{HEAD}{body}")).into_iter().chain([format!("{INVALID}{HEAD}"), json.into()])
        {
            let objects = rendered(&text).unwrap();
            assert_eq!((objects.len(), objects[0].kind(), objects[0].name()), (1, "Pod", "a"), "{text}");
        }
    }

    #[test]
    fn document_in_which_helm_may_find_another_object_is_an_error() {
        for rest in [
            "metadata: {name: b}",
            "Metadata: {name: b}",
            "\"metadata\": {name: b}",
            "? metadata\n: {name: b}",
            "<<: {metadata: {name: b}}",
            "a: b\u{2028}metadata: {name: b}",
            "a: b\rmetadata: {name: b}",
            "items: []",
            "---#\n  metadata: {name: b}",
        ] {
            assert!(rendered(&format!("{HEAD}{INVALID}{rest}\n")).is_err(), "{rest}");
        }
        assert!(rendered(&format!("  metadata: {{name: b}}\n{HEAD}{INVALID}")).is_err());
    }
}
