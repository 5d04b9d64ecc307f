//! Quantities (`500m`, `128Mi`, `1e3`): parsing, comparison and canonical formatting, as in Kubernetes' resource model.
//!
//! Decoding canonicalises every quantity, and quota, limits and scheduling calculate with them. This module knows nothing of resource
//! names. Amounts that are too large saturate at the maximum, so that no input is expensive to process.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/api/resource`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

/// The reason why a text is not a valid quantity. The messages are the API's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    #[error("unable to parse numeric part of quantity")]
    Numeric,
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

/// Which family of suffixes a quantity was written with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuantityFormat {
    DecimalSi,
    BinarySi,
    DecimalExponent,
}

/// A fixed-point number in billionths, and the format it is written in.
#[derive(Clone, Copy, Debug)]
pub struct Quantity {
    nanos: i128,
    format: QuantityFormat,
}

const NANO: i128 = 1_000_000_000;
/// The largest value of a quantity with a binary suffix such as `Gi`, in billionths of a unit.
const MAX_BINARY: i128 = i64::MAX as i128 * NANO;
const DECIMAL: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

/// The components of a quantity's text.
struct Parts<'a> {
    negative: bool,
    /// The quantity's digits before the decimal point, without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    suffix: &'a str,
}

impl Quantity {
    pub const ZERO: Quantity = Quantity { nanos: 0, format: QuantityFormat::DecimalSi };

    /// Parses a quantity; amounts finer than a billionth are rounded away from zero, as upstream does.
    pub fn parse(text: &str) -> Result<Quantity, QuantityError> {
        let parts = split(text)?;
        let (mut format, base, exponent) = interpret(parts.suffix)?;
        let mut nanos = if base == 2 {
            binary_nanos(&parts, exponent.unsigned_abs()).min(MAX_BINARY)
        } else {
            decimal_nanos(&parts, i64::from(exponent))
        };
        if format == QuantityFormat::BinarySi && nanos > 0 && nanos < NANO {
            format = QuantityFormat::DecimalSi;
        }
        if parts.negative {
            nanos = -nanos;
        }
        Ok(Quantity { nanos, format })
    }

    pub fn from_integer(value: i64, format: QuantityFormat) -> Quantity {
        Quantity { nanos: i128::from(value) * NANO, format }
    }

    pub fn from_milli(value: i64, format: QuantityFormat) -> Quantity {
        Quantity { nanos: i128::from(value) * 1_000_000, format }
    }

    /// Returns the quantity in whole units, rounded away from zero, like upstream's `Value`.
    pub fn value(self) -> i64 {
        clamp(divide_away_from_zero(self.nanos, NANO))
    }

    /// Returns the quantity in thousandths of a unit, rounded away from zero, like upstream's `MilliValue`.
    pub fn milli_value(self) -> i64 {
        clamp(divide_away_from_zero(self.nanos, 1_000_000))
    }

    /// Returns whether the amount is a whole number once it is rounded to thousandths, which is upstream's test for an integer.
    pub fn is_whole(self) -> bool {
        self.is_saturated() || divide_away_from_zero(self.nanos, 1_000_000) % 1000 == 0
    }

    /// Returns the amount as a float, which may lose precision.
    pub fn approximate(self) -> f64 {
        self.nanos as f64 / NANO as f64
    }

    pub fn is_zero(self) -> bool {
        self.nanos == 0
    }

    /// Returns the sign of the amount: -1, 0 or 1.
    pub fn sign(self) -> i32 {
        self.nanos.signum() as i32
    }

    pub fn format(self) -> QuantityFormat {
        self.format
    }

    /// Returns whether the amount is at the limit of what can be represented, in which case the original value may have been larger.
    fn is_saturated(self) -> bool {
        self.nanos.unsigned_abs() >= i128::MAX.unsigned_abs()
    }
}

impl std::ops::Add for Quantity {
    type Output = Quantity;

    /// Adds two quantities. The sum has the format of the left operand, or of the right one if the left is zero.
    fn add(self, other: Quantity) -> Quantity {
        Quantity {
            nanos: self.nanos.saturating_add(other.nanos),
            format: if self.is_zero() { other.format } else { self.format },
        }
    }
}

impl std::ops::Sub for Quantity {
    type Output = Quantity;

    fn sub(self, other: Quantity) -> Quantity {
        Quantity {
            nanos: self.nanos.saturating_sub(other.nanos),
            format: if self.is_zero() { other.format } else { self.format },
        }
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Quantity) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Quantity) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Quantity) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

impl fmt::Display for Quantity {
    /// Formats the quantity canonically: without a fraction, and with the largest suffix that loses no precision.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nanos == 0 {
            return out.write_str("0");
        }
        let small = self.nanos.unsigned_abs() < 1024 * NANO.unsigned_abs();
        if self.format == QuantityFormat::BinarySi && !small && self.nanos % NANO == 0 {
            let mut value = self.nanos / NANO;
            let mut power = 0;
            while value % 1024 == 0 && power + 1 < BINARY.len() {
                value /= 1024;
                power += 1;
            }
            return write!(out, "{value}{}", BINARY[power]);
        }
        let mut value = self.nanos;
        let mut step = 0;
        // Exponents have no largest suffix, so they take every factor of a thousand.
        let limit = if self.format == QuantityFormat::DecimalExponent { 13 } else { DECIMAL.len() };
        while value % 1000 == 0 && step + 1 < limit {
            value /= 1000;
            step += 1;
        }
        match (self.format, step) {
            (QuantityFormat::DecimalExponent, 3) => write!(out, "{value}"),
            (QuantityFormat::DecimalExponent, _) => write!(out, "{value}e{}", step as i32 * 3 - 9),
            _ => write!(out, "{value}{}", DECIMAL[step].0),
        }
    }
}

/// Returns the canonical text of a quantity, which the API stores and returns. That is `text` itself if it is already canonical.
pub fn canonical_quantity(text: &str) -> Result<Cow<'_, str>, QuantityError> {
    let trimmed = text.trim();
    if trimmed == "0" {
        return Ok(Cow::Borrowed(trimmed));
    }
    let quantity = Quantity::parse(trimmed)?;
    // Nothing but the text itself holds such an amount.
    if quantity.is_saturated() {
        return Ok(Cow::Borrowed(trimmed));
    }
    let parts = split(trimmed)?;
    // Upstream keeps the written text for small numbers that it takes to be canonical by these tests.
    let digits = parts.whole.len() + parts.fraction.len();
    let keep = !parts.whole.is_empty()
        && digits <= 15
        && match interpret(parts.suffix)? {
            (QuantityFormat::BinarySi, _, _) => {
                parts.fraction.is_empty() && parts.whole.parse::<i64>().is_ok_and(|value| value & 7 != 0)
            }
            (_, _, exponent) => {
                let last = if parts.fraction.is_empty() { parts.whole } else { parts.fraction };
                (i64::from(exponent) - parts.fraction.len() as i64) % 3 == 0 && !last.ends_with("000")
            }
        };
    if keep {
        return Ok(Cow::Borrowed(trimmed));
    }
    Ok(Cow::Owned(quantity.to_string()))
}

fn split(text: &str) -> Result<Parts<'_>, QuantityError> {
    if text.is_empty() {
        return Err(QuantityError::Format);
    }
    let negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let unsigned = unsigned.trim_start_matches('0');
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, mut rest) = unsigned.split_at(digits(unsigned));
    let mut fraction = "";
    if let Some(after) = rest.strip_prefix('.') {
        (fraction, rest) = after.split_at(digits(after));
    }
    let letters = rest.bytes().take_while(|byte| b"eEinumkKMGTP".contains(byte)).count();
    let tail = &rest[letters..];
    let tail = tail.strip_prefix(['-', '+']).unwrap_or(tail);
    if digits(tail) != tail.len() {
        return Err(QuantityError::Format);
    }
    Ok(Parts { negative, whole, fraction, suffix: rest })
}

fn interpret(suffix: &str) -> Result<(QuantityFormat, u32, i32), QuantityError> {
    if let Some((_, exponent)) = DECIMAL.iter().find(|(name, _)| *name == suffix) {
        return Ok((QuantityFormat::DecimalSi, 10, *exponent));
    }
    if let Some(power) = BINARY.iter().position(|name| *name == suffix) {
        return Ok((QuantityFormat::BinarySi, 2, power as i32 * 10));
    }
    if suffix.len() > 1 && suffix.starts_with(['e', 'E']) {
        let exponent = suffix[1..].parse::<i32>().map_err(|_| QuantityError::Suffix)?;
        return Ok((QuantityFormat::DecimalExponent, 10, exponent));
    }
    Err(QuantityError::Suffix)
}

/// Converts a quantity with a decimal suffix or exponent to billionths of a unit. The result is rounded up, and saturates on overflow.
fn decimal_nanos(parts: &Parts<'_>, exponent: i64) -> i128 {
    let length = parts.whole.len() + parts.fraction.len();
    let digits = || parts.whole.bytes().chain(parts.fraction.bytes());
    // What the last digit counts, as a power of ten of a billionth.
    let last = exponent + 9 - parts.fraction.len() as i64;
    let cut = usize::try_from(-last).unwrap_or(0).min(length);
    let kept = digits()
        .take(length - cut)
        .try_fold(0i128, |all, digit| all.checked_mul(10)?.checked_add(i128::from(digit - b'0')));
    let rest = i128::from(digits().skip(length - cut).any(|digit| digit != b'0'));
    let zeros = u32::try_from(last.max(0)).unwrap_or(u32::MAX);
    match kept {
        Some(0) => rest,
        Some(kept) => 10i128
            .checked_pow(zeros)
            .and_then(|factor| kept.checked_mul(factor))
            .map_or(i128::MAX, |nanos| nanos.saturating_add(rest)),
        None => i128::MAX,
    }
}

/// Converts a quantity with a binary suffix such as `Ki` to billionths of a unit. The suffix stands for the factor 2^`power`, where `power`
/// is at most 60. The result is rounded up, and saturates on overflow.
fn binary_nanos(parts: &Parts<'_>, power: u32) -> i128 {
    let unit = NANO << power;
    let whole =
        parts.whole.bytes().fold(0i128, |all, digit| all.saturating_mul(10).saturating_add(i128::from(digit - b'0')));
    // By hand from the last digit: what is carried is always less than a unit.
    let (mut carried, mut exact) = (0, true);
    for digit in parts.fraction.bytes().rev() {
        let sum = unit * i128::from(digit - b'0') + carried;
        exact &= sum % 10 == 0;
        carried = sum / 10;
    }
    whole.saturating_mul(unit).saturating_add(carried + i128::from(!exact))
}

fn divide_away_from_zero(value: i128, divisor: i128) -> i128 {
    value / divisor + (value % divisor).signum()
}

fn clamp(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use num_bigint::BigUint;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantities_are_formatted_canonically() {
        let table = [
            ("0", "0"),
            ("00", "0"),
            ("1000m", "1"),
            ("0.5", "500m"),
            ("500m", "500m"),
            ("1.5Gi", "1536Mi"),
            ("1024Mi", "1Gi"),
            ("128Mi", "128Mi"),
            ("1000Ki", "1000Ki"),
            ("1e3", "1e3"),
            ("1E", "1E"),
            ("1000000", "1M"),
            ("100", "100"),
            ("1.1i", "!suffix"),
            ("0.1Ki", "102400m"),
            ("0.5Ki", "512"),
            ("12e6", "12e6"),
            ("1200e5", "120e6"),
            ("-1000m", "-1"),
            ("0.0000000001", "1n"),
            ("512", "512"),
            ("abc", "!format"),
            ("", "!format"),
            ("1.5.5", "!format"),
            ("1Q", "!format"),
            ("1KK", "!suffix"),
            ("2048", "2048"),
            ("2048Ki", "2Mi"),
            ("9223372036854775807Ei", "9223372036854775807"),
            ("1e2147483647", "1e2147483647"),
            ("-1e2147483647", "-1e2147483647"),
            ("1e-2147483648", "1e-9"),
            ("1e2147483648", "!suffix"),
            ("1e31", "1e31"),
            ("1.00000000000000000000000000000000000000000001", "1000000001n"),
            ("0.50000000000000000000000000000000000000000000Ki", "512"),
        ];
        for (text, expect) in table {
            let found = match canonical_quantity(text) {
                Ok(text) => text.into_owned(),
                Err(QuantityError::Format) => "!format".into(),
                Err(QuantityError::Suffix) => "!suffix".into(),
                Err(QuantityError::Numeric) => "!numeric".into(),
            };
            assert_eq!(found, expect, "{text}");
        }
    }

    #[test]
    fn very_large_quantities_count_as_whole_numbers_unless_they_have_a_fraction() {
        let is_whole = |text| Quantity::parse(text).expect("valid").is_whole();
        assert_eq!(["2", "10P", "8Ei", "1e40"].map(is_whole), [true; 4]);
        assert_eq!(["1.5", "-1m", "10000000000000000.5"].map(is_whole), [false; 3]);
    }

    #[test]
    fn integer_values_of_quantities_round_away_from_zero() {
        let milli = |text| Quantity::parse(text).expect("valid").milli_value();
        assert_eq!((milli("1.5"), milli("1u"), milli("-1500m")), (1500, 1, -1500));
        assert_eq!(Quantity::parse("1m").expect("valid").value(), 1);
        assert_eq!(Quantity::parse("-1m").expect("valid").value(), -1);
        assert_eq!(Quantity::parse("1Gi").expect("valid").value(), 1 << 30);
    }

    /// A reference model that computes a quantity's billionths with arbitrary-precision integers, saturating at the maximum.
    fn model(digits: &str, point: usize, base: u32, exponent: i32) -> i128 {
        let number = BigUint::parse_bytes(digits.as_bytes(), 10).expect("digits");
        let power = |base: u32, exponent: u32| BigUint::from(base).pow(exponent);
        let places = (digits.len() - point) as u32 + exponent.min(0).unsigned_abs() * (base == 10) as u32;
        let amount = number * power(10, 9) * power(base, exponent.max(0).unsigned_abs());
        let divisor = power(10, places);
        let nanos = (amount + &divisor - 1u32) / divisor;
        let most = if base == 2 { MAX_BINARY } else { i128::MAX };
        i128::try_from(nanos).map_or(most, |nanos| nanos.min(most))
    }

    proptest! {
        #[test]
        fn canonicalizing_a_quantity_keeps_its_value_and_is_idempotent(number in 0u32.., point in 0usize..6, suffix in 0usize..17) {
            let names = DECIMAL.iter().map(|(name, _)| *name).chain(BINARY);
            let suffix = names.clone().nth(suffix).expect("in range");
            let mut digits = number.to_string();
            if point > 0 && point < digits.len() {
                digits.insert(point, '.');
            }
            let text = format!("{digits}{suffix}");
            let canonical = canonical_quantity(&text).expect("valid").into_owned();
            prop_assert_eq!(Quantity::parse(&text), Quantity::parse(&canonical));
            let again = canonical_quantity(&canonical).expect("valid").into_owned();
            prop_assert_eq!(again, canonical);
        }

        #[test]
        fn parsed_quantities_agree_with_arbitrary_precision_arithmetic(
            digits in "[0-9]{1,60}", point in 0usize..60, suffix in 0usize..17, exponent in -60i32..60, written: bool,
            negative: bool,
        ) {
            let point = point.min(digits.len());
            let (suffix, base, exponent) = match (written, suffix) {
                (true, _) => (format!("e{exponent}"), 10, exponent),
                (false, 0..10) => (DECIMAL[suffix].0.to_owned(), 10, DECIMAL[suffix].1),
                _ => (BINARY[suffix - 10].to_owned(), if suffix == 10 { 10 } else { 2 }, (suffix as i32 - 10) * 10),
            };
            let sign = if negative { "-" } else { "" };
            let text = format!("{sign}{}.{}{suffix}", &digits[..point], &digits[point..]);
            let nanos = model(&digits, point, base, exponent);
            let parsed = Quantity::parse(&text).expect("valid");
            prop_assert_eq!(parsed.nanos, if negative { -nanos } else { nanos }, "{}", text);
            let canonical = canonical_quantity(&text).expect("valid");
            prop_assert_eq!(Quantity::parse(&canonical), Ok(parsed), "{} as {}", text, canonical);
        }

        #[test]
        fn parsing_a_quantity_never_panics(a in "[-+]?[0-9]{0,45}[.]?[0-9]{0,45}([eE][-+]?[0-9]{0,11}|[inumkKMGTPE]{0,3})", b in "[-+0-9.eEinumkKMGTP]{0,40}") {
            let read = |text| canonical_quantity(text).ok().and_then(|text| Quantity::parse(&text).ok());
            for x in [read(&a), read(&b)].into_iter().flatten() {
                for y in [x, read(&b).unwrap_or(x), x - x - x - x] {
                    let sum = [x + y, x + x + y, x - y - y, y - x];
                    let seen = sum.map(|q| (q.to_string(), q.value(), q.milli_value(), q.sign()));
                    prop_assert!(seen.iter().all(|(text, ..)| !text.is_empty()));
                }
            }
        }
    }
}
