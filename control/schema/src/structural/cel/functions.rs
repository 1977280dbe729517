//! The functions and operators that `functions.txt` declares.
//!
//! A method's target is its first argument. Each module returns `None` for what it does not know.

mod operators;

mod conversions;

mod text;

mod format;

mod lists;

mod times;

mod kubernetes;

mod network;

mod access;

pub use self::access::{Access, Decision, Question};
pub(super) use self::conversions::to_text;
pub use self::kubernetes::is_semver;
pub(super) use self::kubernetes::{FORMATS, Semver};
pub(super) use self::lists::sort;
pub(super) use self::network::Url;
pub(super) use self::times::parse_duration;
use super::budget::{Budget, Error};
use super::eval::no_overload;
use super::value::Value;

/// `None` if the function has no such overload here.
type Called<'v> = Option<Result<Value<'v>, Error>>;

pub(super) fn call<'v>(
    function: &str,
    args: &[Value<'v>],
    budget: &mut Budget,
) -> Result<Value<'v>, Error> {
    let modules = [
        operators::call,
        conversions::call,
        text::call,
        lists::call,
        times::call,
        charge_parsing,
        kubernetes::call,
        network::call,
        access::call,
    ];
    let called = modules
        .into_iter()
        .find_map(|module| module(function, args, budget));
    called.unwrap_or_else(|| Err(no_overload()))
}

/// Implements no function. Those of the later modules read all of their text.
fn charge_parsing<'v>(_: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    let size: usize = args.iter().map(Value::size).sum();
    budget.charge(size / 10).err().map(Err)
}

fn index_error(at: i64) -> Error {
    Error::failed(format!("index out of range: {at}"))
}
