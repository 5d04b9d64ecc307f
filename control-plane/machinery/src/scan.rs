//! Finds parts of an object's JSON without parsing it, such as the start of the metadata, the value of a field, or the labels.
//!
//! The input comes from the store, so it is well-formed. On malformed input, every function just returns `None`. Each function makes one
//! pass over the input, and allocates only for strings that contain escapes.

use std::borrow::Cow;
use std::sync::LazyLock;

use memchr::memmem::Finder;

/// The raw JSON of the value at `path` below the object `json`.
pub fn find<'a>(json: &'a [u8], path: &[&str]) -> Option<&'a [u8]> {
    seek(json, path)?.value()
}

/// Returns the JSON text from the start of the value at `path` to the end of `json`. It is meant for a parser that finds the end of the
/// value by itself.
pub fn from<'a>(json: &'a [u8], path: &[&str]) -> Option<&'a [u8]> {
    json.get(seek(json, path)?.at..)
}

/// Returns a scanner positioned before the value at `path`. The JSON after that point is not read.
fn seek<'a>(json: &'a [u8], path: &[&str]) -> Option<Scanner<'a>> {
    let mut scanner = Scanner { json, at: 0 };
    for step in path {
        scanner.open()?;
        while scanner.key()? != step.as_bytes() {
            scanner.value()?;
        }
    }
    Some(scanner)
}

/// Returns the text of the scalar field `metadata.NAME` in an object's JSON, where `NAME` is `name`.
pub fn metadata_text<'a>(json: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    text(find(json, &["metadata", name])?)
}

/// Splits an object's JSON into its `managedFields` and a copy of the object with `null` in their place. The `managedFields` often make up
/// half of an object's values, and few readers need them.
pub fn take_managed_fields(json: &[u8]) -> Option<(&[u8], Vec<u8>)> {
    replace_managed_fields(json, b"null")
}

/// Returns an object's `managedFields`, and the object with `others` in their place.
pub fn replace_managed_fields<'a>(json: &'a [u8], others: &[u8]) -> Option<(&'a [u8], Vec<u8>)> {
    let mut scanner = seek(json, &["metadata", "managedFields"])?;
    let before = &json[..scanner.at];
    let fields = scanner.value()?;
    Some((fields, [before, others, &json[scanner.at..]].concat()))
}

/// Returns the text of the raw JSON scalar `raw`: the content of a string, or a literal such as `true` or `12`. Returns `None` for null,
/// objects and lists.
pub fn text(raw: &[u8]) -> Option<Cow<'_, str>> {
    match raw.first()? {
        b'"' if memchr::memchr(b'\\', raw).is_some() => serde_json::from_slice::<String>(raw).ok().map(Cow::Owned),
        b'"' => std::str::from_utf8(raw.get(1..raw.len() - 1)?).ok().map(Cow::Borrowed),
        b'{' | b'[' | b'n' => None,
        _ => std::str::from_utf8(raw).ok().map(Cow::Borrowed),
    }
}

/// Returns the JSON text of the field `name` of the JSON object `json`, or `None` if that field is missing or is not an object.
pub fn sub_object<'a>(json: &'a [u8], name: &str) -> Option<&'a [u8]> {
    find(json, &[name]).filter(|value| value.first() == Some(&b'{'))
}

/// Returns the offset just after the opening brace of `metadata`, and whether the metadata has a resourceVersion.
pub fn metadata_start(json: &[u8]) -> Option<(usize, bool)> {
    static VERSION: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(b"\"resourceVersion\""));
    let at = seek(json, &["metadata"])?.at;
    let metadata = json.get(at..)?;
    // Our own writes have none, and most objects name no other: that is seen at once, however long they are.
    let has_version = VERSION.find(metadata).is_some() && find(metadata, &["resourceVersion"]).is_some();
    (metadata.first() == Some(&b'{')).then_some((at + 1, has_version))
}

/// Iterates over an object's members as raw keys without quotes and raw values. Stops at the first malformed input.
pub fn members(object: &[u8]) -> Members<'_> {
    let mut scanner = Scanner { json: object, at: 0 };
    let open = scanner.open().is_some();
    Members { scanner, open }
}

/// Iterates over the items of a JSON list, each as raw JSON. Stops at the first malformed input.
pub fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut scanner = Scanner { json: list, at: 0 };
    let mut separator = b'[';
    std::iter::from_fn(move || {
        scanner.space();
        scanner.take(std::mem::replace(&mut separator, b',')).then_some(())?;
        scanner.space();
        scanner.value().filter(|item| !item.is_empty())
    })
}

/// Returns how many levels of lists and maps `json` has.
pub fn depth(json: &[u8]) -> Option<usize> {
    let (mut at, mut depth, mut deepest) = (0, 0_usize, 0);
    while let Some(&byte) = json.get(at) {
        at += 1;
        match byte {
            b'"' => at = string_end(json, at)?,
            b'{' | b'[' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' => depth = depth.checked_sub(1)?,
            _ => {}
        }
    }
    Some(deepest)
}

pub struct Members<'a> {
    scanner: Scanner<'a>,
    open: bool,
}

impl<'a> Iterator for Members<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        if !self.open {
            return None;
        }
        self.open = false;
        let member = (self.scanner.key()?, self.scanner.value()?);
        self.open = true;
        Some(member)
    }
}

struct Scanner<'a> {
    json: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    fn peek(&self) -> Option<u8> {
        self.json.get(self.at).copied()
    }

    fn space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\n' | b'\r' | b'\t')) {
            self.at += 1;
        }
    }

    fn take(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    /// Consumes the opening brace of a JSON object.
    fn open(&mut self) -> Option<()> {
        self.space();
        self.take(b'{').then_some(())
    }

    /// Consumes the next key of a JSON object and returns it without its quotes, leaving the scanner before its value.
    fn key(&mut self) -> Option<&'a [u8]> {
        self.space();
        self.take(b',');
        self.space();
        let key = self.string()?;
        self.space();
        if !self.take(b':') {
            return None;
        }
        self.space();
        key.get(1..key.len() - 1)
    }

    /// Consumes a string and returns it with its quotes.
    fn string(&mut self) -> Option<&'a [u8]> {
        let start = self.at;
        if !self.take(b'"') {
            return None;
        }
        self.at = string_end(self.json, self.at)?;
        self.json.get(start..self.at)
    }

    fn value(&mut self) -> Option<&'a [u8]> {
        let start = self.at;
        match self.peek()? {
            b'"' => return self.string(),
            b'{' | b'[' => self.nested()?,
            _ => {
                while !matches!(self.peek(), None | Some(b',' | b'}' | b']' | b' ' | b'\n' | b'\r' | b'\t')) {
                    self.at += 1;
                }
            }
        }
        self.json.get(start..self.at)
    }

    fn nested(&mut self) -> Option<()> {
        let (json, mut at, mut depth) = (self.json, self.at, 0_usize);
        loop {
            let byte = *json.get(at)?;
            at += 1;
            // A bracket and a brace differ in one bit.
            if byte == b'"' {
                at = string_end(json, at)?;
            } else if byte | 0x20 == b'{' {
                depth += 1;
            } else if byte | 0x20 == b'}' {
                depth -= 1;
                if depth == 0 {
                    self.at = at;
                    return Some(());
                }
            }
        }
    }
}

/// Returns the offset after the closing quote of the string whose content begins at `at`.
#[inline(always)]
fn string_end(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += quote_or_backslash(json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Finds the first quote or backslash. The first bytes are searched a word at a time, because most strings end before a call to `memchr`
/// pays off.
#[inline(always)]
fn quote_or_backslash(text: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    let words = text.first_chunk::<32>().map_or(&[][..], |first| first.as_chunks::<8>().0);
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| {
            let difference = word ^ (ONES * u64::from(byte));
            difference.wrapping_sub(ONES) & !difference & (ONES << 7)
        };
        let found = equal(b'"') | equal(b'\\');
        if found != 0 {
            return Some(8 * index + found.trailing_zeros() as usize / 8);
        }
    }
    memchr::memchr2(b'"', b'\\', text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn check(json: &str, path: &[&str], expect: Option<&str>) {
        let got = find(json.as_bytes(), path).map(|v| std::str::from_utf8(v).expect("utf-8"));
        assert_eq!(got, expect, "{json} {path:?}");
    }

    #[test]
    fn json_scanner_finds_values_by_path() {
        let json = r#"{"a":{"x":"}\"","b":[1,{"c":2}], "d" : true},"e":-1.5e3,"f":"g"}"#;
        check(json, &["a", "x"], Some(r#""}\"""#));
        check(json, &["a", "b"], Some(r#"[1,{"c":2}]"#));
        check(json, &["a", "d"], Some("true"));
        check(json, &["e"], Some("-1.5e3"));
        check(json, &["f"], Some(r#""g""#));
        check(json, &["a", "c"], None);
        check(json, &["f", "x"], None);
        check("", &["a"], None);
        check("{\"a", &["a"], None);
    }

    proptest! {
        #[test]
        fn json_scanner_finds_the_same_values_as_a_full_parser(key in "[a-z\"\\\\{}]{0,6}", text in ".{0,12}", n in any::<i64>()) {
            let value = json!({"first": {"z": [text.clone(), {"q": n}]}, key.clone(): {"inner": text.clone(), "n": n}});
            let json = value.to_string();
            let inner: Value = serde_json::from_slice(find(json.as_bytes(), &["first", "z"]).expect("found")).expect("json");
            prop_assert_eq!(&inner, &value["first"]["z"]);
            prop_assert_eq!(members(json.as_bytes()).count(), value.as_object().expect("object").len());
        }

        #[test]
        fn scanning_a_json_list_finds_the_same_items_as_parsing_it(texts in proptest::collection::vec("[a-z#\"\\\\{}\\[\\]é]{0,50}", 0..5)) {
            let list: Vec<Value> = texts.iter().flat_map(|text| [json!(text), json!({text: [text, 1]})]).collect();
            for json in [format!("{}", json!(list)), format!("{:#}", json!(list))] {
                let found: Vec<Value> = items(json.as_bytes()).filter_map(crate::parse_stored).collect();
                prop_assert_eq!(&found, &list);
            }
        }

        #[test]
        fn managed_fields_can_be_removed_and_put_back(text in ".{0,12}") {
            let decoy = json!({"managedFields": [text]});
            let mut value = json!({"data": {"metadata": decoy}, "metadata": {"labels": decoy, "managedFields": [decoy], "uid": text}});
            let json = value.to_string();
            let (fields, without) = take_managed_fields(json.as_bytes()).expect("found");
            value["metadata"]["managedFields"] = Value::Null;
            prop_assert_eq!(&without, &value.to_string().into_bytes());
            prop_assert_eq!(replace_managed_fields(&without, fields).expect("found").1, json.as_bytes());
        }

        #[test]
        fn json_scanner_never_panics_on_malformed_input(json in "[\\[\\]{}\",:\\\\a1 ]{0,40}") {
            let _ = members(json.as_bytes()).count();
            let _ = metadata_start(json.as_bytes());
            let _ = find(json.as_bytes(), &["a", "a"]);
        }
    }
}
