//! What the web view needs: a browser for its test, the checks of its script, its screenshot and
//! its benchmark.

use std::path::PathBuf;
use std::process::Command;

use crate::clients::packaged;
use crate::process::{Failure, cache, cargo, path_with_tools, run, step, timed, workspace, write};
use crate::{programs, setup};

const PLAYWRIGHT: &str = "playwright==1.66.1";
const CHECKERS: [&str; 2] = ["typescript@7.1.2", "@biomejs/biome@2.6.13"];
const SCRIPTS: [&str; 2] = [
    "admin/web/src/assets/view.js",
    "admin/web/src/assets/terminal.js",
];
const SCREENSHOT: &str = "docs/guide/web-view.png";

/// The variable that tells the test its Python.
pub fn browser() -> Result<(&'static str, PathBuf), Failure> {
    setup::ensure(setup::BROWSER)?;
    Ok((
        "KONTIKI_BROWSER",
        packaged::virtual_environment("suites/browser", &[PLAYWRIGHT])?,
    ))
}

/// Lints the scripts, and checks the types in their comments.
pub fn check_script() -> Result<(), Failure> {
    let home = cache().join("script-checkers");
    let done = home.join(CHECKERS.join("+").replace('/', "-"));
    if !done.is_file() {
        setup::ensure(setup::NPM)?;
        step(&format!(
            "installing {} (once per machine)",
            CHECKERS.join(", ")
        ));
        let options = [
            "install",
            "--ignore-scripts",
            "--no-audit",
            "--no-fund",
            "--prefix",
        ];
        run(Command::new("npm").args(options).arg(&home).args(CHECKERS))?;
        write(&done, "")?;
    }

    let checker = |name: &str, options: &str| {
        let mut command = Command::new(home.join("node_modules/.bin").join(name));
        command
            .current_dir(workspace())
            .args(options.split(' '))
            .args(SCRIPTS);
        command
    };
    let strict = "--noEmit --allowJs --checkJs --strict --target es2022 --moduleDetection force";
    timed("JavaScript types", &mut checker("tsc", strict))?;
    timed(
        "JavaScript lints",
        &mut checker("biome", "lint --error-on-warnings"),
    )
}

pub fn screenshot() -> Result<(), Failure> {
    let mut script = script("screenshot")?;
    let program = programs::kontiki(programs::built(cargo("build").args(["--bin", "kontiki"]))?)?;
    run(script.arg(program).arg(SCREENSHOT))
}

/// `cargo xtask speed view [PROGRAM]`
pub fn speed(rest: &[String]) -> Result<(), Failure> {
    let mut script = script("speed")?;
    let program = programs::named_or_release(rest, "speed view")?;
    run(script.arg(program))
}

/// Runs in a new network namespace.
fn script(name: &str) -> Result<Command, Failure> {
    if !setup::is_root() {
        return Err(Failure::new("this command needs root"));
    }
    setup::ensure(setup::SOAK)?;
    let (_, python) = browser()?;

    let mut command = Command::new("unshare");
    command
        .current_dir(workspace())
        .env("PATH", path_with_tools())
        .args(["--net", "--mount"])
        .arg(python);
    command.args(["-B", &format!("tests/web_view/{name}.py")]);
    Ok(command)
}
