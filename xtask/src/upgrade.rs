//! `cargo xtask upgrade-test [RELEASE | COMMIT | PROGRAM]`: a rolling upgrade to this tree.

use crate::process::Failure;
use crate::release;
use crate::test::Selection;

const TEST: &str = "e2e compatibility::rolling_upgrade::";

pub fn test(arguments: &[String]) -> Result<(), Failure> {
    let previous = match arguments {
        [] => release::LATEST.commit,
        [name] if !name.starts_with('-') => name,
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask upgrade-test [RELEASE | COMMIT | PROGRAM]",
            ));
        }
    };
    let previous = release::resolve(previous)?;

    let selection = Selection::matching(&[TEST])?;
    selection
        .with_variable("KONTIKI_PREVIOUS", previous.path)
        .run()
        .close()
}
