//! Starts the suites that are scripts in `tests/`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, output, path_with_tools, run, target_dir, workspace};
use crate::suite_options::{MINUTES, Options, PROGRAM, SEED};
use crate::{clients, pinned, programs};

pub struct Script {
    /// The path below `tests/`, of Python or of Bash.
    pub file: &'static str,
    pub interface: Interface,
    /// What it tests without `--program`.
    pub build: Option<Build>,
    pub isolation: Isolation,
    pub inputs: &'static [Input],
}

/// The usual script, which a row of the table changes where it differs.
pub const SCRIPT: Script = Script {
    file: "",
    interface: Interface::Flags,
    build: Some(Build::Debug),
    isolation: Isolation::Own,
    inputs: &[Input::PinnedTools],
};

/// How a script reads its arguments.
#[derive(Clone, Copy, PartialEq)]
pub enum Interface {
    /// It has the common flags, and further ones.
    Flags,
    /// The program comes first, and flags follow.
    ProgramAndFlags,
    /// The program is its only argument, and the seed is in the environment.
    NoFlags,
}

#[derive(Clone, Copy)]
pub enum Build {
    Debug,
    Optimised,
}

#[derive(Clone, Copy)]
pub enum Isolation {
    /// The script makes the linux namespaces that it needs.
    Own,
    /// It gets a network and mounts of its own.
    Network,
    /// It is also the first process of a PID namespace, so that all processes end with it.
    Processes,
}

/// What a script gets beside the user's arguments. Directories enter `PATH` in this order.
pub enum Input {
    /// The pinned kubectl, etcd and containerd, on `PATH`.
    PinnedTools,
    /// A package of conda-forge with one of its programs, on `PATH`.
    CondaForge(&'static str, &'static str),
    /// The Kubernetes that Kontiki follows, built from its Go modules, on `PATH`.
    ControlPlane,
    /// A variable with the directory of this package of Kubernetes' servers.
    Kubernetes(&'static str, &'static str),
    /// `--clients`, with the directory of Helm and the Go clients.
    Clients,
    /// `--cache`, with this folder of the cache.
    Cache(&'static str),
    /// `--out`, with this folder of the target directory.
    Out(&'static str),
}

impl Script {
    pub fn has_arguments(&self) -> bool {
        self.interface != Interface::NoFlags
    }

    pub fn run(&self, options: &Options) -> Result<(), Failure> {
        let named = options.program_file()?;
        let mut command = self.interpreter();
        if options.own.iter().any(|argument| argument == "--help") {
            return run(command.arg("--help"));
        }

        self.provide_inputs(&mut command)?;
        let program = match (named, self.build) {
            (Some(program), _) => Some(program),
            (None, Some(Build::Debug)) => Some(programs::kontiki(programs::build()?)?),
            (None, Some(Build::Optimised)) => Some(programs::optimised()?),
            (None, None) => None,
        };

        self.pass(&mut command, program.as_deref(), options);
        run(&mut command)
    }

    fn interpreter(&self) -> Command {
        let unshare: &[&str] = match self.isolation {
            Isolation::Own => &[],
            Isolation::Network => &["unshare", "--net", "--mount"],
            Isolation::Processes => &[
                "unshare",
                "--net",
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
            ],
        };
        let language: &[&str] = if self.file.ends_with(".sh") {
            &["bash"]
        } else {
            &["python3", "-B"]
        };

        let words = [unshare, language].concat();
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .arg(workspace().join("tests").join(self.file));
        command
    }

    fn provide_inputs(&self, command: &mut Command) -> Result<(), Failure> {
        let mut tools = Vec::new();
        let mut usual = std::env::var_os("PATH").unwrap_or_default();
        for input in self.inputs {
            match input {
                Input::PinnedTools => usual = path_with_tools(),
                Input::CondaForge(package, program) => {
                    tools.push(pinned::from_conda_forge(package, program)?);
                }
                Input::ControlPlane => tools.push(control_plane()?),
                Input::Kubernetes(name, package) => {
                    command.env(name, pinned::from_conda_forge(package, "kube-apiserver")?);
                }
                Input::Clients => {
                    let (_, directory) = clients::prepare()?.variable();
                    command.arg("--clients").arg(directory);
                }
                Input::Cache(folder) => {
                    let directory = cache().join("suites").join(folder);
                    command.arg("--cache").arg(directory);
                }
                Input::Out(folder) => {
                    command.arg("--out").arg(target_dir()?.join(folder));
                }
            }
        }

        command.env("PATH", prepend(tools, &usual)?);
        Ok(())
    }

    fn pass(&self, command: &mut Command, program: Option<&Path>, options: &Options) {
        if self.interface == Interface::Flags && program.is_some() {
            command.arg(PROGRAM);
        }
        command.args(program);

        if self.interface == Interface::NoFlags {
            command.envs(options.seed_variable());
            return;
        }
        command.args(options.seed.map(|seed| format!("{SEED}={seed}")));
        command.args(options.minutes.map(|count| format!("{MINUTES}={count}")));
        command.args(&options.own);
    }
}

fn prepend(tools: Vec<PathBuf>, path: &OsString) -> Result<OsString, Failure> {
    let directories = tools.into_iter().chain(std::env::split_paths(path));
    std::env::join_paths(directories).map_err(|error| Failure::new(error.to_string()))
}

/// Builds the Kubernetes that Kontiki follows, and returns the directory of its programs.
fn control_plane() -> Result<PathBuf, Failure> {
    let mut build = Command::new("python3");
    build
        .arg("-B")
        .arg(workspace().join("tests/conformance/upstream.py"))
        .arg(cache().join("suites/control-plane"));
    Ok(output(&mut build)?.trim().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::{SUITES, Step, find};
    use crate::words;

    /// The command line that tests the program `k`, without the script's inputs.
    fn line(name: &str, arguments: &str) -> String {
        let suite = find(name).unwrap();
        let Step::Script(script) = &suite.steps[0] else {
            panic!("{name} is no script");
        };
        let options = suite.options(&words(arguments)).unwrap();
        let mut command = script.interpreter();
        script.pass(&mut command, Some(Path::new("k")), &options);

        let root = format!("{}/", workspace().display());
        format!("{command:?}").replace('"', "").replace(&root, "")
    }

    #[test]
    fn each_script_gets_the_flags_in_its_own_form() {
        assert_eq!(
            line("pod-test", "--count 3 --seed 7"),
            "python3 -B tests/pods/compare.py --program k --seed=7 --count 3"
        );
        assert_eq!(
            line("kubeadm-test", "--large"),
            "python3 -B tests/kubeadm/run.py k --large"
        );
        assert_eq!(
            line("soak", ""),
            "unshare --net --mount python3 -B tests/soak/run.py --program k --minutes=36"
        );
        assert_eq!(
            line("containerd-test", "--seed 7"),
            "KONTIKI_SEED=7 unshare --net --mount --pid --fork --kill-child --mount-proc \
             python3 -B tests/containerd/compare.py k"
        );
    }

    #[test]
    fn each_script_exists_and_a_suite_takes_the_program_that_it_tests() {
        for suite in SUITES {
            if let Step::Script(script) = &suite.steps[0] {
                let file = workspace().join("tests").join(script.file);
                assert!(file.is_file(), "{}", suite.name);
                assert_eq!(suite.takes_program, script.build.is_some(), "{file:?}");
            }
        }
    }
}
