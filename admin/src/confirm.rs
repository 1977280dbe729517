//! Asks before a command destroys something.

use std::io::{BufRead, IsTerminal as _, Write as _};

use anyhow::{Context, Result, bail};

#[derive(clap::Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct Confirm {
    /// Do not ask.
    #[arg(short, long)]
    yes: bool,
}

impl Confirm {
    /// Prints what the command is about to do, and fails unless the user agrees.
    pub fn ask(self, plan: &str) -> Result<()> {
        crate::diff::print(format_args!("{}\n", plan.trim_end()));
        if self.yes {
            return Ok(());
        }

        let input = std::io::stdin();
        print!(
            "Continue? [y/N] {}",
            if input.is_terminal() { "" } else { "\n" }
        );
        std::io::stdout().flush().context("cannot ask")?;
        agree(input.lock())
    }
}

fn agree(mut input: impl BufRead) -> Result<()> {
    let mut answer = String::new();
    if input
        .read_line(&mut answer)
        .context("cannot read the answer")?
        == 0
    {
        bail!("no answer, so nothing was changed: pass --yes to go on without one");
    }
    if !matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        bail!("cancelled: nothing was changed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_agrees() {
        let answers = ["y\n", "YES\r\n", "\n", "no\n", "yes please\n", ""];
        assert_eq!(
            answers.map(|answer| agree(answer.as_bytes()).is_ok()),
            [true, true, false, false, false, false]
        );
    }
}
