//! Lists a crate's public items from the names of rustdoc's pages and from their anchors, which
//! links all over the web keep stable.
//!
//! An item is a line with a kind and a path, such as `field kontiki_store::Config::name`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::process::{Failure, entries, read, write};

/// The sections of a page that have the item's own members, unlike those of traits or of `Deref`.
const OWN_SECTIONS: [&str; 5] = [
    "fields",
    "variants",
    "implementations",
    "required-",
    "provided-",
];

/// Edits a copy of the sources, so that each public path gets a page. rustdoc leaves out hidden
/// items, such as those of a `former_paths.rs`, and only links to most re-exports.
pub fn expose_re_exports(dir: &Path) -> Result<(), Failure> {
    for path in entries(dir)? {
        if path.is_dir() {
            expose_re_exports(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = read(&path)?.replace("#[doc(hidden)]", "");
            write(&path, &code.replace("pub use ", "#[doc(inline)] pub use "))?;
        }
    }
    Ok(())
}

/// `pages` is rustdoc's directory of one crate.
pub fn items(pages: &Path) -> Result<BTreeSet<String>, Failure> {
    let mut items = BTreeSet::new();
    add_module(pages, file_name(pages), &mut items)?;
    Ok(items)
}

fn add_module(dir: &Path, module: &str, items: &mut BTreeSet<String>) -> Result<(), Failure> {
    for file in entries(dir)? {
        let name = file_name(&file);
        if file.is_dir() {
            add_module(&file, &format!("{module}::{name}"), items)?;
            continue;
        }

        let parts: Vec<&str> = name.split('.').collect();
        let (kind, path) = match parts[..] {
            ["index", "html"] => ("mod", module.to_owned()),
            [kind, name, "html"] => (kind, format!("{module}::{name}")),
            _ => continue,
        };

        // The private path of a re-exported item has a page that redirects.
        let page = read(&file)?;
        if page.contains(r#"<meta http-equiv="refresh""#) {
            continue;
        }

        items.insert(format!("{kind} {path}"));
        if ["struct", "enum", "trait"].contains(&kind) {
            items.extend(own_anchors(&page).filter_map(|anchor| member(kind, &path, anchor)));
        }
    }
    Ok(())
}

fn own_anchors(page: &str) -> impl Iterator<Item = &str> {
    page.split(r#"<h2 id=""#)
        .filter(|section| OWN_SECTIONS.iter().any(|own| section.starts_with(own)))
        .flat_map(|section| section.split(r#" id=""#).skip(1))
        // A repeated anchor ends with `-1`.
        .filter_map(|rest| rest.split(['"', '-']).next())
}

fn member(owner_kind: &str, owner: &str, anchor: &str) -> Option<String> {
    let parts: Vec<&str> = anchor.split('.').collect();
    Some(match parts[..] {
        ["structfield", name] => format!("field {owner}::{name}"),
        ["variant", name] => format!("variant {owner}::{name}"),
        ["variant", variant, "field", name] => format!("variant-field {owner}::{variant}::{name}"),
        ["associatedtype", name] => format!("trait-type {owner}::{name}"),
        ["method" | "tymethod" | "associatedconstant", name] => match owner_kind {
            "trait" => format!("trait-member {owner}::{name}"),
            _ => format!("member {owner}::{name}"),
        },
        _ => return None,
    })
}

fn file_name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}
