//! Runs the real rustdoc and rustc, so that a change in their output shows.

use std::process::Command;

use super::*;
use crate::process::{create_dir, run};

const RELEASED: &str = "
    pub mod shapes {
        #[derive(Clone)]
        pub struct Square<T> { pub side: T, pub r#type: u8, secret: u8 }
        impl<T> Square<T> {
            pub const CORNERS: u8 = 4;
            pub fn scale(&self, _: impl Copy) {}
        }
        pub struct Id(pub u8);
        pub enum Fill { Empty, Solid { red: u8 } }
        pub trait Draw<T> { type Canvas; fn draw(&self); }
    }
    mod private { pub fn area<T>() {} }
    pub use private::area;
    mod former_paths { pub use crate::shapes::Id as Number; }
    #[doc(hidden)]
    pub use former_paths::*;
";

/// What is missing once [`RELEASED`] has become `now`. The crate `other` has the released code.
fn missing(test: &str, now: &str) -> Vec<String> {
    let dir = std::env::temp_dir().join(format!("xtask-{test}-{}", std::process::id()));
    let missing = missing_in(&dir, now);
    fs::remove_dir_all(dir).unwrap();
    missing.unwrap_or_else(|failure| panic!("{failure}"))
}

fn missing_in(dir: &Path, now: &str) -> Result<Vec<String>, Failure> {
    let tool = |name: &str, arguments: &str| {
        run(Command::new(name)
            .current_dir(dir)
            .args(["--edition=2024", "--crate-type=lib", "--cap-lints=allow"])
            .args(arguments.split(' ')))
    };

    create_dir(dir)?;
    write(&dir.join("a.rs"), RELEASED)?;
    listing::expose_re_exports(dir)?;
    tool("rustdoc", "a.rs")?;
    let items = listing::items(&dir.join("doc/a"))?;
    let items: Vec<&str> = items.iter().map(String::as_str).collect();

    tool("rustc", "a.rs --emit=metadata --crate-name=other")?;
    write(&dir.join("a.rs"), now)?;
    tool(
        "rustc",
        "a.rs --emit=metadata --extern=other=libother.rmeta",
    )?;

    let libraries = probe::Libraries {
        named: vec![dir.join("liba.rmeta")],
        dependencies: [dir.to_owned()].into(),
    };
    let missing = probe::missing(&items, &libraries, dir)?;
    Ok(missing.into_keys().map(str::to_owned).collect())
}

#[test]
fn items_that_moved_to_another_crate_and_are_re_exported_exist() {
    let missing = missing("moved", "#[doc(hidden)] pub use other::*;");
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn removed_and_private_items_are_missing() {
    let now = RELEASED
        .replace("pub side", "side")
        .replace("secret", "renamed")
        .replace("CORNERS", "EDGES")
        .replace("pub fn scale", "pub(crate) fn scale")
        .replace("Empty,", "")
        .replace("red:", "green:")
        .replace("type Canvas; fn draw(&self);", "")
        .replace("pub use private::area;", "pub mod area {}")
        .replace("pub use former_paths::*;", "mod nothing {}");

    let expected = [
        "field a::Number::0",
        "field a::shapes::Square::side",
        "fn a::area",
        "member a::shapes::Square::CORNERS",
        "member a::shapes::Square::scale",
        "struct a::Number",
        "trait-member a::shapes::Draw::draw",
        "trait-type a::shapes::Draw::Canvas",
        "variant a::shapes::Fill::Empty",
        "variant-field a::shapes::Fill::Solid::red",
    ];
    assert_eq!(missing("removed", &now), expected);
}
