//! One module per subcommand: it parses its arguments, calls the crates below, and prints.
pub mod completion;
pub mod inspect;
pub mod man_pages;
pub mod nearby;
pub mod operate;
#[cfg(test)]
mod reference;
pub mod run;
