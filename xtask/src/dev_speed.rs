//! `cargo xtask speed dev [PROGRAM]` measures how long a cluster for a test takes to start.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::{Failure, create_dir, output, path_with_tools, run, target_dir, tools};
use crate::{clients, etcd, pinned, programs, setup};

const RUNS: usize = 11;
/// Prints the time of the pod's first line, so that waiting for its status does not count.
const RUN_POD: &str = "\
    kubectl run first --image=busybox --image-pull-policy=Never --restart=Never -- /bin/busybox echo started >&2 \
    && kubectl wait --for=jsonpath={.status.phase}=Succeeded pod/first >&2 \
    && kubectl logs first --timestamps | { read -r time rest; date --date=$time +%s.%N; }";

pub fn command(rest: &[String]) -> Result<(), Failure> {
    setup::ensure(setup::TESTS)?;
    let program = programs::named_or_release(rest, "speed dev")?;

    let scratch = target_dir()?.join("dev-speed");
    let _ = std::fs::remove_dir_all(&scratch);
    create_dir(&scratch)?;

    let image = scratch.join("busybox.tar");
    run(Command::new("tar")
        .arg("-chf")
        .arg(&image)
        .args(["-C", "/", "bin/busybox"]))?;
    measure("To a running pod", || until_pod(&program, &image))?;

    let ours = scratch.join("kontiki");
    let upstream = scratch.join("upstream");
    output(Command::new(&program).args(["dev", "envtest"]).arg(&ours))?;
    link_upstream(&upstream)?;

    let (_, clients) = clients::prepare()?.variable();
    for (title, assets) in [
        ("envtest", &ours),
        ("envtest with etcd and kube-apiserver", &upstream),
    ] {
        let mut start = Command::new(clients.join("envtest"));
        start.arg("start").env("KUBEBUILDER_ASSETS", assets);
        measure(title, || seconds(&mut start))?;
    }
    Ok(())
}

fn until_pod(program: &Path, image: &Path) -> Result<f64, Failure> {
    let mut dev = Command::new(program);
    dev.env("PATH", path_with_tools())
        .args(["dev", "run", "--servers=1", "--agents=1"])
        .arg(format!("--image=busybox={}", image.display()))
        .args(["--", "sh", "-c", RUN_POD]);

    let begun = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Ok(seconds(&mut dev)? - begun.as_secs_f64())
}

fn link_upstream(assets: &Path) -> Result<(), Failure> {
    let kubernetes = pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?;
    create_dir(assets)?;

    for (name, program) in [
        ("etcd", etcd::ensure()?),
        ("kube-apiserver", kubernetes.join("kube-apiserver")),
        ("kubectl", tools().join("kubectl")),
    ] {
        symlink(program, assets.join(name))
            .map_err(|error| Failure::new(format!("cannot link {name}: {error}")))?;
    }
    Ok(())
}

/// The number that a command prints.
fn seconds(command: &mut Command) -> Result<f64, Failure> {
    let printed = output(command)?;
    printed
        .trim()
        .parse()
        .map_err(|_| Failure::new(format!("expected a number, got {printed:?}")))
}

fn measure(title: &str, mut once: impl FnMut() -> Result<f64, Failure>) -> Result<(), Failure> {
    let mut times = (0..RUNS).map(|_| once()).collect::<Result<Vec<_>, _>>()?;
    times.sort_by(f64::total_cmp);

    let least = times[0];
    let median = times[RUNS / 2];
    let most = times[RUNS - 1];
    println!("{title}: {median:.2} s ({least:.2}–{most:.2})");
    Ok(())
}
