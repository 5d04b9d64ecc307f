//! The operators of label selectors, node selectors and quota scopes, and when each matches.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/labels`.

/// The operator of a selector requirement, such as `In` or `Exists`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operator {
    In,
    NotIn,
    Equals,
    DoubleEquals,
    NotEquals,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

impl Operator {
    /// Parses an operator by its name in a `LabelSelectorRequirement`.
    pub fn of_label_selector(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    /// Parses an operator by its name in a `NodeSelectorRequirement`.
    pub fn of_node_selector(name: &str) -> Option<Self> {
        match name {
            "Gt" => Some(Self::GreaterThan),
            "Lt" => Some(Self::LessThan),
            _ => Self::of_label_selector(name),
        }
    }

    /// Returns whether the value `label` satisfies this operator with the given `values`. An absent label satisfies only `NotIn`,
    /// `NotEquals` and `DoesNotExist`.
    #[inline]
    pub fn matches<'v>(self, label: Option<&str>, values: impl IntoIterator<Item = &'v str>) -> bool {
        let mut values = values.into_iter();
        match self {
            Self::In | Self::Equals | Self::DoubleEquals => {
                label.is_some_and(|label| values.any(|value| value == label))
            }
            Self::NotIn | Self::NotEquals => label.is_none_or(|label| values.all(|value| value != label)),
            Self::Exists => label.is_some(),
            Self::DoesNotExist => label.is_none(),
            Self::GreaterThan => integers(label, values).is_some_and(|(label, bound)| label > bound),
            Self::LessThan => integers(label, values).is_some_and(|(label, bound)| label < bound),
        }
    }
}

/// Parses the operands of a selector's `Gt` or `Lt` operator: the label's value and the requirement's single value. Returns `None` unless
/// both are integers.
fn integers<'v>(label: Option<&str>, mut values: impl Iterator<Item = &'v str>) -> Option<(i64, i64)> {
    let bound = values.next().filter(|_| values.next().is_none())?;
    Some((label?.parse().ok()?, bound.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_operators_match_label_values_as_they_do_upstream() {
        let table: [(&str, Option<&str>, &[&str], bool); 13] = [
            ("In", Some("a"), &["b", "a"], true),
            ("In", None, &[""], false),
            ("NotIn", Some("a"), &["b", "a"], false),
            ("NotIn", Some("c"), &["b", "a"], true),
            ("NotIn", None, &["a"], true),
            ("Exists", Some(""), &[], true),
            ("DoesNotExist", Some(""), &[], false),
            ("Gt", Some("10"), &["9"], true),
            ("Gt", Some("9"), &["9"], false),
            ("Gt", Some("10"), &["9", "8"], false),
            ("Lt", Some("-1"), &["0"], true),
            ("Lt", Some("x"), &["1"], false),
            ("Lt", None, &["1"], false),
        ];
        for (name, label, values, expected) in table {
            let operator = Operator::of_node_selector(name).expect("an operator");
            let found = operator.matches(label, values.iter().copied());
            assert_eq!(found, expected, "{label:?} {name} {values:?}");
        }
        assert_eq!(Operator::of_label_selector("Gt"), None);
    }
}
