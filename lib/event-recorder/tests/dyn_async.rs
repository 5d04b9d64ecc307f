//! Methods under `#[dyn_async]` behave like an `async fn`.

use std::fmt::Display;
use std::num::ParseIntError;
use std::sync::Arc;

use dyn_async::dyn_async;
use futures::executor::block_on;

#[dyn_async]
trait Parser: Send + Sync {
    async fn parse(&self, text: Option<&str>) -> Result<Box<dyn Display>, ParseIntError>;

    async fn drop_first(&self, words: &mut Vec<&str>, (count, _): (usize, bool)) {
        words.drain(..count);
    }

    async fn ignore(self: Arc<Self>, _: Arc<()>);
}

struct Decimal;

#[dyn_async]
impl Parser for Decimal {
    async fn parse(&self, mut text: Option<&str>) -> Result<Box<dyn Display>, ParseIntError> {
        let Some(text) = text.take() else {
            return Ok(Box::new("nothing"));
        };
        Ok(Box::new(text.parse::<u8>()?))
    }

    async fn ignore(self: Arc<Self>, _: Arc<()>) {}
}

#[test]
fn dyn_async_methods_can_borrow_their_arguments_and_coerce_their_results() {
    let parser: &dyn Parser = &Decimal;
    let parse = |text| block_on(parser.parse(text)).map(|value| value.to_string());
    assert_eq!(parse(Some("7")).unwrap(), "7");
    assert_eq!(parse(None).unwrap(), "nothing");
    assert!(parse(Some("seven")).is_err());

    let mut words = vec!["one", "two"];
    block_on(parser.drop_first(&mut words, (1, false)));
    assert_eq!(words, ["two"]);
}

#[test]
fn future_of_a_dyn_async_method_owns_its_unused_arguments_until_it_ends() {
    let (parser, argument) = (Arc::new(Decimal), Arc::new(()));
    let owners = || (Arc::strong_count(&parser), Arc::strong_count(&argument));
    let future = Arc::clone(&parser).ignore(Arc::clone(&argument));
    assert_eq!(owners(), (2, 2));
    block_on(future);
    assert_eq!(owners(), (1, 1));
}
