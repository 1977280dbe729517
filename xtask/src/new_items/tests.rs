use super::*;

/// Checks the library `lower`, on which `upper` depends, and `apart` does not.
fn check(released: &[(&str, &str)], now: &[(&str, &str)]) -> Vec<String> {
    let package = |name: &str, manifest: &str| Package {
        name: name.to_owned(),
        dir: format!("{name}/"),
        manifest: manifest.to_owned(),
        has_library: true,
    };
    let packages = [
        package("lower", ""),
        package("upper", "lower.workspace = true"),
        package("apart", ""),
    ];
    let sources = |files: &[(&str, &str)]| -> Vec<Source> {
        let source = |(path, text): &(&str, &str)| Source {
            path: (*path).to_owned(),
            text: (*text).to_owned(),
        };
        files.iter().map(source).collect()
    };

    needless(&packages, &sources(now), &sources(released))
}

const LIBRARY: &str = "lower/src/lib.rs";

#[test]
fn only_a_dependent_crate_or_a_test_program_makes_an_item_needed() {
    let library = "pub fn used() {}\npub const fn tested() {}\npub const IDLE: u8 = 1;";
    let now = [
        (LIBRARY, library),
        ("lower/src/other.rs", "const TWICE: u8 = 2 * IDLE;"),
        ("lower/tests/all.rs", "use lower::tested;"),
        ("upper/src/lib.rs", "// IDLE\nuse lower::used;"),
        ("apart/src/lib.rs", "const IDLE: u8 = 2;"),
    ];

    assert_eq!(check(&[], &now), ["lower/src/lib.rs:3: const IDLE"]);
}

#[test]
fn a_released_item_stays_public_also_in_another_package() {
    let released = [
        (LIBRARY, "pub struct Old;"),
        ("upper/src/lib.rs", "pub struct Moved;"),
    ];
    let now = [(
        LIBRARY,
        "pub struct Old;\npub struct Moved;\npub struct New;",
    )];

    assert_eq!(check(&released, &now), ["lower/src/lib.rs:3: struct New"]);
}

#[test]
fn a_type_is_needed_by_the_public_parts_of_needed_items() {
    let library = "\
pub fn used(
    argument: Argument,
) {
    Local;
}
pub struct Argument {
    pub field: Field,
    hidden: Hidden,
}
pub enum Field {
    Variant(Payload),
}
pub struct Payload;
impl FromStr for Payload {
    type Err = Error;
}
pub struct Error;
pub struct Local;
pub struct Hidden;";
    let now = [(LIBRARY, library), ("upper/src/lib.rs", "use lower::used;")];

    let expected = [
        "lower/src/lib.rs:18: struct Local",
        "lower/src/lib.rs:19: struct Hidden",
    ];
    assert_eq!(check(&[], &now), expected);
}
