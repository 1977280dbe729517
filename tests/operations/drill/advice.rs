//! What Kontiki prints about a problem, and an operator who does only that.

use super::lab::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::{poll, text};

pub struct Advice(pub String);

impl Advice {
    /// Waits until `kontiki status` reports a problem with these words.
    #[track_caller]
    pub fn of_status(machine: &Machine, words: &str) -> Self {
        let mut last = String::new();
        let found = poll(TIMEOUT, || {
            let output = machine.run("kontiki status");
            last = text(&output.stdout) + &text(&output.stderr);
            (!output.status.success() && last.contains(words)).then_some(())
        });
        assert!(found.is_some(), "status is calm about {words:?}:\n{last}");
        Self(last)
    }

    /// The output of a command that succeeds.
    #[track_caller]
    pub fn of_command(machine: &Machine, line: &str) -> Self {
        let (has_succeeded, printed) = run(machine, line);
        assert!(has_succeeded, "{line}:\n{printed}");
        Self(printed)
    }

    /// The output of a command that must fail.
    #[track_caller]
    pub fn of_refusal(machine: &Machine, line: &str) -> Self {
        let (has_succeeded, printed) = run(machine, line);
        assert!(!has_succeeded, "{line} was not refused:\n{printed}");
        Self(printed)
    }

    /// For a remedy that is no command, such as to mount a disk.
    #[track_caller]
    pub fn says(&self, words: &str) {
        assert!(
            self.0.contains(words),
            "nothing says {words:?}:\n{}",
            self.0
        );
    }

    /// Runs `command`, provided that it was printed. If it is refused with another command, runs
    /// that first.
    #[track_caller]
    pub fn follow(&self, machine: &Machine, command: &str) -> Self {
        self.says(command);
        let asks = command.starts_with("kontiki") && !command.contains("token create");
        let line = format!("{command}{}", if asks { " --yes" } else { "" });

        let (has_succeeded, printed) = run(machine, &line);
        if has_succeeded {
            return Self(printed);
        }
        let first = printed
            .rsplit('`')
            .skip(1)
            .step_by(2)
            .find(|quoted| quoted.starts_with("kontiki member remove"));
        let Some(first) = first else {
            panic!("the remedy `{command}` fails:\n{printed}")
        };
        Self::of_command(machine, &format!("{first} --yes && {line}"))
    }

    /// The command with which a server joins.
    #[track_caller]
    pub fn join_command(&self, server: &Machine) -> String {
        let printed = self.follow(server, "kontiki token create --role server").0;
        let line = printed
            .lines()
            .map(str::trim)
            .find(|line| line.starts_with("kontiki up --join"));
        line.unwrap_or_else(|| panic!("no command in:\n{printed}"))
            .to_owned()
    }
}

fn run(machine: &Machine, line: &str) -> (bool, String) {
    println!("        {}$ {line}", machine.address);
    let output = machine.run(&format!("export KUBECONFIG={KUBECONFIG}; {line}"));
    (
        output.status.success(),
        text(&output.stdout) + &text(&output.stderr),
    )
}
