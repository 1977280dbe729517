//! `cargo xtask suite upgrade-test [RELEASE | COMMIT | PROGRAM]`: upgrades to this tree, by hand
//! and with `kontiki upgrade`, and releases that must fail their trial.

use crate::process::Failure;
use crate::release;
use crate::test::Selection;

const BY_HAND: &str = "e2e compatibility::rolling_upgrade::";
const BY_COMMAND: &str = "e2e operations::upgrade::releases::";
const FLAWS: &str = "e2e operations::upgrade::flaws::";

pub fn test(arguments: &[String]) -> Result<(), Failure> {
    let previous = match arguments {
        [] => release::LATEST.commit,
        [name] if !name.starts_with('-') => name,
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask suite upgrade-test [RELEASE | COMMIT | PROGRAM]",
            ));
        }
    };
    let previous = release::resolve(previous)?;

    let selection = Selection::matching(&[BY_HAND, FLAWS, BY_COMMAND])?;
    selection
        .with_variable("KONTIKI_PREVIOUS", previous.path)
        .run()
        .close()
}
