//! What CI runs, cheapest checks first: the lints, README's two commands, and the slow tests that
//! guard credentials and stored data. Everything else is left to [`crate::release_check`].

use std::process::Command;

use crate::clients::examples;
use crate::clients::packaged;
use crate::process::{
    Failure, cache, cargo, entries, in_background, is_ci, on_path, output, run, step, timed,
    workspace,
};
use crate::test::Selection;
use crate::tiers::Marks;
use crate::{demo, layers, pinned, setup, web_view};

/// The oldest version that reads deny.toml.
const CARGO_DENY_VERSION: &str = ">=0.19";
const ACTIONLINT: &str = "actionlint=1.7.12";
const RUFF: &str = "ruff==0.17.8";
const MYPY: &str = "mypy==2.5.0";
/// The only Python that is not a test, and so is type-checked.
const FIGURES: &str = "benches/figures";
/// Packages that write committed files.
const GENERATORS: [&str; 2] = ["kontiki-api-generator", "kontiki-openapi-generator"];
/// Add new scripts to these lists.
const PYTHON_SCRIPTS: &[&str] = &[
    FIGURES,
    "tests/add_ons",
    "tests/admission",
    "tests/conformance",
    "tests/containerd",
    "tests/controllers",
    "tests/defaults",
    "tests/harness",
    "tests/integration",
    "tests/kubeadm",
    "tests/plan",
    "tests/pods",
    "tests/soak",
    "tests/web_view",
];
const SHELL_SCRIPTS: [&str; 11] = [
    "install.sh",
    "xtask/packaging/deb/postinst",
    "xtask/packaging/deb/postrm",
    "xtask/packaging/deb/prerm",
    "xtask/src/dist/apparmor.sh",
    "tests/add_ons/boot.sh",
    "tests/add_ons/nvidia-driver/install.sh",
    "tests/pods/probe.sh",
    "xtask/src/dist/try-tarball.sh",
    "xtask/src/systemd.sh",
    "tests/compatibility/record-cluster.sh",
];

pub fn run_all() -> Result<(), Failure> {
    setup::ensure(setup::TESTS)?;
    check_sources()?;

    let tests = Selection::prepare(Marks::runs_in_ci)?;
    let (report, documented) = std::thread::scope(|scope| {
        let documentation = scope.spawn(documentation);
        (
            tests.run(),
            documentation.join().expect("running cargo does not panic"),
        )
    });
    report.close().and(documented)?;

    demo::check()
}

/// `cargo xtask lint`: all of [`run_all`] but the tests.
pub fn lint() -> Result<(), Failure> {
    setup::ensure(setup::BUILD)?;
    check_sources()?;
    documentation()
}

fn check_sources() -> Result<(), Failure> {
    ensure_components()?;
    timed("format", cargo("fmt").args(["--all", "--check"]))?;
    layers::check()?;
    lint_scripts()?;
    lint_workflows()?;
    web_view::check_script()?;
    lint_go()?;

    timed(
        "lints",
        cargo("clippy").args(["--workspace", "--all-targets", "--", "--deny", "warnings"]),
    )?;
    for generator in GENERATORS {
        timed(
            generator,
            cargo("run").args(["--quiet", "--package", generator, "--", "--check"]),
        )?;
    }
    deny()
}

/// Rust's container images have neither rustfmt nor clippy.
fn ensure_components() -> Result<(), Failure> {
    for (subcommand, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if output(cargo(subcommand).arg("--version")).is_err() {
            run(Command::new("rustup").args(["component", "add", component]))?;
        }
    }
    Ok(())
}

/// Whether to leave out a lint for lack of a program that xtask cannot install. CI never does.
fn skips(lint: &str, program: &str) -> bool {
    let is_skipped = on_path(program).is_none() && !is_ci();
    if is_skipped {
        step(&format!("skipped {lint}: {program} is not installed"));
    }
    is_skipped
}

fn lint_workflows() -> Result<(), Failure> {
    if skips("workflow lints", "micromamba") {
        return Ok(());
    }

    let program = pinned::from_conda_forge(ACTIONLINT, "actionlint")?.join("actionlint");
    // Without arguments, it finds the workflows only in a Git repository.
    let workflows = entries(&workspace().join(".github/workflows"))?;
    timed(
        "workflow lints",
        Command::new(program)
            .current_dir(workspace())
            .args(workflows),
    )
}

fn lint_go() -> Result<(), Failure> {
    if skips("Go lints", "go") {
        return Ok(());
    }

    let mut gofmt = Command::new("gofmt");
    let unformatted = output(
        gofmt
            .current_dir(workspace())
            .args(["-l", "examples", "tests", "xtask"]),
    )?;
    if !unformatted.is_empty() {
        return Err(Failure::new(format!("run `gofmt -w` on:\n{unformatted}")));
    }

    timed("Go lints", &mut examples::go("vet"))?;
    // The shims compile only within Kubernetes' packages, where the suite type-checks them.
    timed(
        "Go lints of the integration suite",
        examples::go("vet")
            .current_dir(workspace().join("tests/integration"))
            .args(["./adapt", "./harness"]),
    )
}

fn lint_scripts() -> Result<(), Failure> {
    let mut ruff = Command::new(packaged::virtual_environment("ruff", &[RUFF])?);
    timed(
        "Python lints",
        ruff.current_dir(workspace())
            .args(["-m", "ruff", "check", "--no-cache"])
            .args(PYTHON_SCRIPTS),
    )?;

    let mut mypy = Command::new(packaged::virtual_environment("mypy", &[MYPY])?);
    timed(
        "Python types",
        mypy.current_dir(workspace()).args([
            "-m",
            "mypy",
            "--strict",
            "--cache-dir=/dev/null",
            FIGURES,
        ]),
    )?;

    timed(
        "the soak's verdict and the format of figures",
        Command::new("python3").current_dir(workspace()).args([
            "-B",
            "-m",
            "doctest",
            "tests/soak/trend.py",
            "benches/figures/tables.py",
        ]),
    )?;

    timed(
        "the verdicts of the integration suite",
        Command::new("python3")
            .current_dir(workspace())
            .env("PYTHONPATH", "tests/conformance:tests/harness")
            .args(["-B", "-m", "doctest", "tests/integration/outcome.py"])
            .arg("tests/integration/failures.py"),
    )?;

    timed(
        "the excuses of tests/admission",
        Command::new("python3").current_dir(workspace()).args([
            "-B",
            "-m",
            "doctest",
            "tests/admission/compare.py",
        ]),
    )?;
    for suite in ["tests/controllers", "tests/pods"] {
        timed(
            &format!("the excuses of {suite}"),
            Command::new("python3")
                .current_dir(workspace().join(suite))
                .args(["-B", "-m", "unittest"]),
        )?;
    }

    setup::ensure(setup::SHELL_LINTS)?;
    timed(
        "shell lints",
        Command::new("shellcheck")
            .current_dir(workspace())
            .arg("--severity=warning")
            .args(SHELL_SCRIPTS),
    )
}

/// Runs while the tests wait.
fn documentation() -> Result<(), Failure> {
    let mut command = in_background(cargo("doc").args([
        "--quiet",
        "--workspace",
        "--no-deps",
        "--document-private-items",
    ]));
    timed(
        "documentation",
        command.env("RUSTDOCFLAGS", "--deny warnings"),
    )
}

/// Checks licences, sources and banned crates. Advisories need a database from the network; run
/// `cargo deny check advisories` for them.
fn deny() -> Result<(), Failure> {
    let home = cache().join("cargo-deny");
    let program = on_path("cargo-deny").unwrap_or_else(|| home.join("bin/cargo-deny"));
    if !program.is_file() {
        step("installing cargo-deny (once per machine)");
        // Compiling it takes minutes, even without optimisation.
        let mut download = Command::new("micromamba");
        download
            .args([
                "create",
                "--yes",
                "--quiet",
                "--channel=conda-forge",
                "--prefix",
            ])
            .arg(&home);
        if on_path("micromamba").is_none()
            || run(download.arg(format!("cargo-deny{CARGO_DENY_VERSION}"))).is_err()
        {
            let options = [
                "--debug",
                "--locked",
                "cargo-deny",
                "--version",
                CARGO_DENY_VERSION,
                "--root",
            ];
            run(cargo("install").args(options).arg(&home))?;
        }
    }

    // It reads the manifests of crates for other platforms too, which no build has downloaded.
    run(cargo("fetch").args(["--quiet", "--locked"]))?;
    let checks = [
        "--offline",
        "--all-features",
        "check",
        "licenses",
        "bans",
        "sources",
    ];
    timed(
        "licences",
        Command::new(program).current_dir(workspace()).args(checks),
    )
}
