//! `cargo xtask suite upgrade-test [RELEASE | COMMIT | PROGRAM]`: upgrades to this tree, by hand
//! and with `kontiki upgrade`, and releases that must fail their trial.

use std::process::Command;

use crate::process::{Failure, output, step};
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

    let mut tests = vec![BY_HAND, FLAWS];
    if output(Command::new(&previous.path).arg("upgrade-helper")).is_ok() {
        tests.push(BY_COMMAND);
    } else {
        step("that release has no `kontiki upgrade`, so it is upgraded only by hand");
    }

    let selection = Selection::matching(&tests)?;
    selection
        .with_variable("KONTIKI_PREVIOUS", previous.path)
        .run()
        .close()
}
