//! For comparison: how long runc and crun take to start the same image, unpacked, without a network
//! or volumes.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use super::turn::{Turn, latency_of};

pub(crate) fn run(turn: &Turn<'_>, image: &Path, count: u32) -> Result<()> {
    let bundle = tempfile::tempdir()?;
    unpack(image, bundle.path())?;
    for program in ["runc", "crun"] {
        let what = format!("{program} run --detach");
        match measure(program, bundle.path(), count) {
            Ok(times) => turn.report(what, latency_of(&times)),
            Err(error) => eprintln!("{what}: not measured: {error:#}"),
        }
    }
    Ok(())
}

/// An entry of a docker archive's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    layers: Vec<String>,
}

/// The export has one format, whichever the image has. Whiteouts make no difference to the time.
fn unpack(image: &Path, bundle: &Path) -> Result<()> {
    let kontiki = std::env::current_exe()?;
    succeed(
        bundle,
        Command::new(&kontiki)
            .args(["image", "import", "--data-dir=store", "--name=bench"])
            .arg(image),
    )?;
    succeed(
        bundle,
        Command::new(&kontiki).args(["image", "export", "--data-dir=store", "bench", "image.tar"]),
    )?;
    succeed(bundle, Command::new("tar").args(["-xf", "image.tar"]))?;

    fs::create_dir(bundle.join("rootfs"))?;
    let images: Vec<Image> = serde_json::from_slice(&fs::read(bundle.join("manifest.json"))?)?;
    let mut layers = images.first().into_iter().flat_map(|image| &image.layers);
    layers.try_for_each(|layer| {
        succeed(
            bundle,
            Command::new("tar").args(["-xf", layer, "-C", "rootfs"]),
        )
    })
}

fn measure(program: &str, bundle: &Path, count: u32) -> Result<Vec<Duration>> {
    let run = |arguments: &[&str]| {
        succeed(
            bundle,
            Command::new(program)
                .arg("--root")
                .arg(bundle.join(program))
                .args(arguments),
        )
    };
    let path = bundle.join("config.json");
    let name = format!("kontiki-bench-{}", std::process::id());
    // That of the previous runtime.
    let _ = fs::remove_file(&path);
    run(&["spec"])?;
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    config["process"]["terminal"] = false.into();
    config["process"]["args"] = json!(["sleep", "0"]);
    fs::write(path, config.to_string())?;

    let once = |_| {
        let start = Instant::now();
        run(&["run", "--detach", &name])?;
        let took = start.elapsed();
        run(&["delete", "--force", &name]).map(|()| took)
    };
    (0..count).map(once).collect()
}

fn succeed(dir: &Path, command: &mut Command) -> Result<()> {
    let status = command
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status();
    let program = command.get_program().display();
    ensure!(
        status
            .with_context(|| format!("cannot run {program}"))?
            .success(),
        "{program} failed"
    );
    Ok(())
}
