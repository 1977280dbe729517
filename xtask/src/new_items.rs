//! Checks that an item which is new since the latest release is `pub` only where it must be.
//!
//! A release promises to keep its public items, so a needless item is a lasting cost. A new item may
//! be `pub` if another crate names it, or if the signature of such an item does.
//!
//! The check reads the sources as text, so that `cargo xtask lint` need not build anything for it. It
//! compares bare names, and so lets an item pass whose name a dependent crate uses for something
//! else. It does not judge fields and variants.

mod declarations;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::BTreeSet;

use self::declarations::{Declaration, Keyword, declarations, words};
use self::tree::{Package, Source};
use crate::process::{Failure, step};
use crate::release::LATEST;

/// A library with this attribute exports next to nothing, and writes `pub` for `pub(crate)`.
const EXEMPTION: &str = "#![allow(unreachable_pub";

/// An item, without its path: a move within its package does not make it new.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Identity<'a> {
    package: &'a str,
    keyword: Keyword,
    name: &'a str,
}

pub fn check() -> Result<(), Failure> {
    step("new public items");
    // A shallow clone, or a source archive, must still pass the other lints.
    let Ok(released) = tree::public_lines(LATEST.commit) else {
        step("skipped new public items: this clone lacks the latest release");
        return Ok(());
    };

    let needless = needless(&tree::packages()?, &tree::sources()?, &released);
    if needless.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "no other crate needs these new items; make them `pub(crate)` or private:\n{}",
        needless.join("\n")
    )))
}

/// Describes each new item that is `pub` without need.
fn needless(packages: &[Package], sources: &[Source], released: &[Source]) -> Vec<String> {
    let then = identities(packages, released);
    let now = identities(packages, sources);
    // An item that has left its package may have moved to another, which must keep it public.
    let moved: BTreeSet<_> = then
        .difference(&now)
        .map(|it| (it.keyword, it.name))
        .collect();

    let mut needless = Vec::new();
    for package in packages {
        let (own, others): (Vec<_>, Vec<_>) = sources
            .iter()
            .partition(|source| tree::library_of(source, packages) == Some(&package.name));
        if own.iter().any(|source| source.text.contains(EXEMPTION)) {
            continue;
        }

        let users = tree::users_of(package, packages);
        let named: BTreeSet<&str> = others
            .into_iter()
            .filter(|source| {
                tree::package_of(source, packages).is_some_and(|it| users.contains(&it.name))
            })
            .flat_map(|source| words(&source.text))
            .collect();
        let is_needed = |item: &Declaration<'_>| {
            then.contains(&Identity::of(item, &package.name))
                || moved.contains(&(item.keyword, item.name))
                || named.contains(item.name)
        };

        let items = own.into_iter().flat_map(declarations).collect();
        needless.extend(unreached(items, is_needed).iter().map(ToString::to_string));
    }
    needless
}

/// Returns the items that are neither needed, nor reached from the signatures of needed items.
fn unreached<'a>(
    items: Vec<Declaration<'a>>,
    is_needed: impl Fn(&Declaration<'_>) -> bool,
) -> Vec<Declaration<'a>> {
    let (mut reached, mut rest): (Vec<_>, Vec<_>) = items
        .into_iter()
        .partition(|item| !item.is_trait_impl() && is_needed(item));
    let mut types: BTreeSet<&str> = BTreeSet::new();

    while !reached.is_empty() {
        for item in &reached {
            types.insert(item.name);
            types.extend(&item.signature);
        }
        (reached, rest) = rest
            .into_iter()
            .partition(|item| item.is_about_a_type() && types.contains(item.name));
    }

    rest.retain(|item| !item.is_trait_impl() && !item.is_generated());
    rest
}

fn identities<'a>(packages: &'a [Package], sources: &'a [Source]) -> BTreeSet<Identity<'a>> {
    let mut identities = BTreeSet::new();
    for source in sources {
        if let Some(package) = tree::library_of(source, packages) {
            let items = declarations(source);
            identities.extend(items.iter().map(|item| Identity::of(item, package)));
        }
    }
    identities.retain(|identity| identity.keyword != Keyword::Impl);
    identities
}

impl<'a> Identity<'a> {
    fn of(item: &Declaration<'a>, package: &'a str) -> Self {
        Self {
            package,
            keyword: item.keyword,
            name: item.name,
        }
    }
}
