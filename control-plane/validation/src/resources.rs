//! Validation of resource names and quantities, for containers, nodes, LimitRanges and quotas.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, Quantity, qualified_name_errors};
use component_helpers::is_extended_resource_name;
use serde_json::{Map, Value};

use super::checks::{Errors, invalid_each};

/// The resources without a domain prefix that a container may request, in addition to huge pages.
const OF_CONTAINERS: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// The resources that are counts, and must therefore be integers.
const COUNTED: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];
/// The name of the ResourceQuota resource that limits requested storage. Quotas can also limit the requests and limits of the resources in
/// [`OF_CONTAINERS`].
const REQUESTED_STORAGE: &str = "requests.storage";
const HUGE_PAGES: &str = "hugepages-";
const REQUESTS: &str = "requests.";

pub(super) fn is_huge_pages(name: &str) -> bool {
    name.starts_with(HUGE_PAGES)
}

/// Returns whether `name` is a standard quota resource without a domain prefix.
pub(super) fn is_quota_resource(name: &str) -> bool {
    let of_containers = ["", REQUESTS, "limits."].iter().any(|prefix| {
        let rest = name.strip_prefix(prefix);
        rest.is_some_and(|rest| OF_CONTAINERS.contains(&rest))
    });
    let huge_pages = name.strip_prefix(REQUESTS).unwrap_or(name);
    of_containers || COUNTED.contains(&name) || name == REQUESTED_STORAGE || is_huge_pages(huge_pages)
}

fn is_standard(name: &str) -> bool {
    name == "storage" || is_quota_resource(name)
}

/// Whether Kubernetes itself knows the resource; others come from device plugins and the like.
pub(super) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns whether the resource may be overcommitted, so that the containers' limits may exceed what a node has.
pub(super) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_pages(name)
}

/// Validates a resource's name, and returns whether it is valid.
pub(super) fn resource_name(name: &str, path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let wrong = qualified_name_errors(name);
    if !wrong.is_empty() {
        invalid_each(path, name, wrong, errors);
        return false;
    }
    let is_known = name.contains('/') || is_standard(name);
    if !is_known {
        let detail = "must be a standard resource type or fully qualified";
        errors.push(FieldError::invalid(path, name, detail));
    }
    is_known
}

/// Validates the name of a resource that a container requests.
pub(super) fn container_resource_name(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    resource_name(name, path, errors);
    let detail = if name.contains('/') {
        if is_native(name) || is_extended_resource_name(name) {
            return;
        }
        "doesn't follow extended resource name standard"
    } else {
        if OF_CONTAINERS.contains(&name) || is_huge_pages(name) {
            return;
        }
        "must be a standard resource for containers"
    };
    errors.push(FieldError::invalid(path, name, detail));
}

/// Parses the quantity in a JSON value. Decoding has already ensured that it is valid.
pub(super) fn amount(value: &Value) -> Option<Quantity> {
    Quantity::parse(value.as_str()?).ok()
}

/// Validates a resource quantity. It must not be negative, and must be an integer if the resource is a number of objects or an extended
/// resource.
pub(super) fn resource_amount(name: &str, value: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(amount) = amount(value) else { return };
    let mut reject = |why: &str| errors.push(FieldError::invalid(path, amount.to_string(), why));
    if amount.sign() < 0 {
        reject("must be greater than or equal to 0");
    }
    if (COUNTED.contains(&name) || is_extended_resource_name(name)) && !amount.is_whole() {
        reject("must be an integer");
    }
}

/// Returns an error if an amount of huge pages is not a multiple of the page size.
pub(super) fn huge_pages_error(name: &str, amount: Quantity) -> Option<String> {
    let page = Quantity::parse(name.strip_prefix(HUGE_PAGES)?).ok();
    let page = page.filter(|page| page.sign() > 0 && page.is_whole());
    let is_whole = page.is_some_and(|page| amount.value() % page.value() == 0);
    (!is_whole).then(|| format!("{amount} is not positive integer multiple of {name}"))
}

/// Validates the resource names and quantities of a container's limits or requests.
pub(super) fn container_amounts(amounts: Option<&Map<String, Value>>, path: &FieldPath<'_>, errors: &mut Errors) {
    for (name, value) in amounts.into_iter().flatten() {
        let path = path.key(name);
        container_resource_name(name, &path, errors);
        resource_amount(name, value, &path, errors);
        if let Some(amount) = amount(value)
            && let Some(why) = huge_pages_error(name, amount)
        {
            errors.push(FieldError::invalid(&path, amount.to_string(), why));
        }
    }
}

/// Rejects huge pages that come without CPU or memory. `amounts` are the container's limits and requests.
pub(super) fn huge_pages_alone(amounts: &[Option<&Map<String, Value>>], path: &FieldPath<'_>, errors: &mut Errors) {
    let has = |expected: fn(&str) -> bool| {
        let mut names = amounts.iter().flatten().flat_map(|amounts| amounts.keys());
        names.any(|name| expected(name))
    };
    if has(is_huge_pages) && !has(|name| matches!(name, "cpu" | "memory")) {
        errors.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn texts(check: impl Fn(&mut Errors)) -> Vec<String> {
        let mut errors = Errors::new();
        check(&mut errors);
        errors.iter().map(|error| error.detail.clone()).collect()
    }

    #[test]
    fn resource_names_must_be_standard_or_have_a_domain() {
        const STANDARD: &str = "must be a standard resource type or fully qualified";
        const CONTAINER: &str = "must be a standard resource for containers";
        const EXTENDED: &str = "doesn't follow extended resource name standard";
        for (name, any, of_container) in [
            ("cpu", "", ""),
            ("hugepages-2Mi", "", ""),
            ("requests.hugepages-2Mi", "", CONTAINER),
            ("limits.memory", "", CONTAINER),
            ("pods", "", CONTAINER),
            ("storage", "", CONTAINER),
            ("gpu", STANDARD, CONTAINER),
            ("example.com/gpu", "", ""),
            ("kubernetes.io/gpu", "", ""),
            ("requests.example.com/gpu", "", EXTENDED),
        ] {
            let path = FieldPath::root("x");
            let found = texts(|errors| {
                resource_name(name, &path, errors);
            });
            assert_eq!(found.concat(), any, "{name}");
            let found = texts(|errors| container_resource_name(name, &path, errors));
            assert_eq!(found.concat(), format!("{any}{of_container}"), "{name}");
        }
    }

    #[test]
    fn resource_quantities_are_validated() {
        const NOT_AN_INTEGER: &str = "must be an integer";
        for (name, amount, expected) in [
            ("cpu", "500m", ""),
            ("cpu", "-1", "must be greater than or equal to 0"),
            ("pods", "500m", NOT_AN_INTEGER),
            ("example.com/gpu", "1500m", NOT_AN_INTEGER),
            ("hugepages-2Mi", "4Mi", ""),
            ("hugepages-2Mi", "3Mi", "3Mi is not positive integer multiple of hugepages-2Mi"),
        ] {
            let amounts = json!({name: amount});
            let path = FieldPath::root("x");
            let found = texts(|errors| {
                resource_amount(name, &amounts[name], &path, errors);
                let why = Quantity::parse(amount).ok().and_then(|a| huge_pages_error(name, a));
                errors.extend(why.map(|why| FieldError::invalid(&path, name, why)));
            });
            assert_eq!(found.concat(), expected, "{name} {amount}");
            let alone = texts(|errors| huge_pages_alone(&[amounts.as_object()], &path, errors));
            assert_eq!(alone.len(), usize::from(is_huge_pages(name)), "{name}");
        }
    }
}
