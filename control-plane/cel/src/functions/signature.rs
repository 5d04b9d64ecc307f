//! Parses the signatures in the table of functions.

use std::sync::Arc;

use crate::types::{LibraryType, Type};

/// One overload of a CEL function. Single letters in its signature, such as the `A` in `list(A)`, are type parameters, which are numbered
/// from zero.
pub(crate) struct Overload {
    /// Whether the overload is a method, whose receiver is its first argument.
    pub(crate) is_member: bool,
    pub(crate) arguments: Vec<Type<'static>>,
    pub(crate) result: Type<'static>,
    pub(crate) parameters: u32,
}

impl Overload {
    /// Parses a signature such as `string.(string, int): int`. The signatures are built in, so a malformed one is a bug.
    pub(crate) fn parse(text: &str) -> Overload {
        let (target, rest) = text.split_once('(').expect("a signature has arguments");
        let (arguments, result) = rest.rsplit_once("): ").expect("a signature has a result");
        // The target may be a parameterised type: `list(A).(A): int`.
        let (target, arguments) = match text.split_once(".(") {
            Some((target, rest)) => {
                let (arguments, _) = rest.rsplit_once("): ").expect("a signature has a result");
                (Some(target), arguments)
            }
            None => {
                assert!(target.is_empty(), "{text}: a function has no target");
                (None, arguments)
            }
        };
        let mut letters = Vec::new();
        let mut types: Vec<Type<'static>> = Vec::new();
        for part in target.into_iter().chain(parts(arguments)) {
            types.push(parse_type(part, &mut letters));
        }
        let result = parse_type(result, &mut letters);
        Overload { is_member: target.is_some(), arguments: types, result, parameters: letters.len() as u32 }
    }
}

/// Splits `text` at the commas that are outside of parentheses, and returns the trimmed parts.
fn parts(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let (mut depth, mut start) = (0, 0);
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'(' => depth += 1,
            b')' => depth -= 1,
            b',' if depth == 0 => {
                found.push(text[start..index].trim());
                start = index + 1;
            }
            _ => {}
        }
    }
    let last = text[start..].trim();
    if !last.is_empty() {
        found.push(last);
    }
    found
}

fn parse_type(text: &str, letters: &mut Vec<char>) -> Type<'static> {
    if let Some((name, inner)) = text.split_once('(') {
        let inner = inner.strip_suffix(')').expect("parentheses are closed");
        let mut inner = parts(inner).into_iter().map(|part| parse_type(part, letters));
        let mut next = || inner.next().expect("the type has its parts");
        return match name {
            "list" => Type::list(next()),
            "map" => Type::map(next(), next()),
            "optional" => Type::optional(next()),
            "type" => Type::Type(Arc::new(next())),
            _ => panic!("{text}: no such type"),
        };
    }
    match text {
        "dyn" => Type::Dyn,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "duration" => Type::Duration,
        "timestamp" => Type::Timestamp,
        "quantity" => Type::Library(LibraryType::Quantity),
        "url" => Type::Library(LibraryType::Url),
        "ip" => Type::Library(LibraryType::Ip),
        "cidr" => Type::Library(LibraryType::Cidr),
        "semver" => Type::Library(LibraryType::Semver),
        "format" => Type::Library(LibraryType::Format),
        "authorizer" => Type::Library(LibraryType::Authorizer),
        "path_check" => Type::Library(LibraryType::PathCheck),
        "group_check" => Type::Library(LibraryType::GroupCheck),
        "resource_check" => Type::Library(LibraryType::ResourceCheck),
        "decision" => Type::Library(LibraryType::Decision),
        _ => {
            let letter = text.chars().next().expect("a type has a name");
            assert!(letter.is_uppercase(), "{text}: no such type");
            let known = letters.iter().position(|known| *known == letter);
            let number = known.unwrap_or_else(|| {
                letters.push(letter);
                letters.len() - 1
            });
            Type::Parameter(number as u32)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, is_member: bool, arguments: &[&str], result: &str) {
        let overload = Overload::parse(text);
        let shown: Vec<String> = overload.arguments.iter().map(Type::to_string).collect();
        assert_eq!(overload.is_member, is_member, "{text}");
        assert_eq!(shown, arguments, "{text}");
        assert_eq!(overload.result.to_string(), result, "{text}");
    }

    #[test]
    fn function_signatures_are_parsed() {
        check("(): uint", false, &[], "uint");
        check("(string, bool): ip", false, &["string", "bool"], "net.IP");
        check("string.(int): string", true, &["string", "int"], "string");
        check("list(A).(map(B, A)): optional(A)", true, &["list(_var0)", "map(_var1, _var0)"], "optional_type(_var0)");
    }
}
