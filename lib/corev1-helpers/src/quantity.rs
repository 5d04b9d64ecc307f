//! Converts the quantities of typed objects to integers. A malformed quantity, which the API never stores, counts as 0.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

fn parse(quantity: &Quantity) -> component_helpers::Quantity {
    component_helpers::Quantity::parse(&quantity.0).unwrap_or(component_helpers::Quantity::ZERO)
}

/// Returns the quantity in bytes or another whole unit, rounded up.
pub fn value(quantity: &Quantity) -> i64 {
    parse(quantity).value()
}

/// Returns the quantity in thousandths, as CPU is counted, rounded up.
pub fn milli(quantity: &Quantity) -> i64 {
    parse(quantity).milli_value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_convert_to_whole_units_and_thousandths() {
        let of = |text: &str| Quantity(text.into());
        assert_eq!([milli(&of("250m")), milli(&of("0.5"))], [250, 500]);
        for (text, expected) in
            [("250m", 1), ("64Mi", 64 << 20), ("1.5Gi", 3 << 29), ("1e3", 1000), ("-1", -1), ("x", 0), ("", 0)]
        {
            assert_eq!(value(&of(text)), expected, "{text}");
        }
    }

    #[test]
    fn quantity_that_overflows_an_i64_saturates_instead_of_becoming_zero() {
        for text in ["8Ei", "100E", "1e40"] {
            let quantity = Quantity(text.into());
            assert_eq!([value(&quantity), milli(&quantity)], [i64::MAX; 2], "{text}");
        }
    }
}
