//! Chooses between the short and the long form of a test that repeats its steps.

/// Returns `long` in the part `long-forms` of `make test-long`, and `short` otherwise. That part's profile in `.config/nextest.toml` must
/// name the calling test.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "long-forms") { long } else { short }
}
