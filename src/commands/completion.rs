//! `kontiki completion`: prints the completion script of a shell.

use clap::CommandFactory as _;
use clap_complete::Shell;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(after_help = "For the current session: source <(kontiki completion bash)")]
pub struct Arguments {
    shell: Shell,
}

pub fn run(arguments: &Arguments) {
    let mut script = Vec::new();
    clap_complete::generate(
        arguments.shell,
        &mut crate::Arguments::command(),
        "kontiki",
        &mut script,
    );
    // A reader that stops early, such as `head`, is not an error.
    let _ = std::io::Write::write_all(&mut std::io::stdout(), &script);
}
