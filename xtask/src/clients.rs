//! Builds the clients of `tests/kubernetes/clients.rs`, which need Go or Node.js, and those of
//! `tests/clients`.

pub mod etcd_go;
pub mod examples;
pub mod java;
pub mod packaged;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, create_dir, on_path, output, run, step, workspace, write};

/// Programs and their packages. `tests/kubernetes/clients/go/go.mod` has the versions.
const GO_PROGRAMS: [(&str, &str); 13] = [
    ("everyday", "./everyday"),
    ("operator", "./operator"),
    ("envtest", "./envtest"),
    ("kubectl", "./kubectl"),
    ("gateway", "./gateway"),
    ("echo", "sigs.k8s.io/gateway-api/conformance/echo-basic"),
    ("helm3", "helm.sh/helm/v3/cmd/helm"),
    ("helm4", "helm.sh/helm/v4/cmd/helm"),
    ("pod-resources", "./pod-resources"),
    ("csi-driver", "./csi-driver"),
    (
        "csi-registrar",
        "github.com/kubernetes-csi/node-driver-registrar/cmd/csi-node-driver-registrar",
    ),
    (
        "csi-provisioner",
        "github.com/kubernetes-csi/external-provisioner/v6/cmd/csi-provisioner",
    ),
    (
        "csi-resizer",
        "github.com/kubernetes-csi/external-resizer/v2/cmd/csi-resizer",
    ),
];
/// The programs that compare certificates and identities with Go. CI builds only these.
const GO_COMPARISONS: [(&str, &str); 2] = [
    ("certificates", "./certificates"),
    ("identities", "./identities"),
];
const GO_MODULE: &str = "tests/kubernetes/clients/go";
/// Built in its own module, because it needs older Kubernetes libraries.
const KUEUE: &str = "sigs.k8s.io/kueue@v0.17.8";
/// Files that tell the tests where data is, with its module and path.
const GO_DATA: [(&str, &str, &str); 7] = [
    ("openapi", "k8s.io/kubernetes@v1.37.2", "api/openapi-spec"),
    (
        "gateway-definitions",
        "sigs.k8s.io/gateway-api",
        "config/crd/standard",
    ),
    (
        "gateway-manifests",
        "sigs.k8s.io/gateway-api/conformance",
        "base/manifests.yaml",
    ),
    ("kueue-chart", KUEUE, "charts/kueue"),
    (
        "cert-manager-definitions",
        "github.com/cert-manager/cert-manager@v1.21.3",
        "deploy/crds",
    ),
    (
        "argo-definitions",
        "github.com/argoproj/argo-cd/v3@v3.3.0",
        "manifests/crds",
    ),
    (
        "prometheus-definitions",
        "github.com/prometheus-operator/prometheus-operator@v0.91.0",
        "example/prometheus-operator-crd",
    ),
];
/// kubectl learns its version from the linker.
const LINKER_FLAGS: &str = "-ldflags=-s -w -X k8s.io/component-base/version.gitMajor=1 \
    -X k8s.io/component-base/version.gitMinor=37 -X k8s.io/component-base/version.gitVersion=v1.37.2";
const JAVASCRIPT_CLIENT_VERSION: &str = "2.0.3";

pub struct Clients {
    home: PathBuf,
}

impl Clients {
    pub fn variable(&self) -> (&'static str, PathBuf) {
        ("KONTIKI_CLIENTS", self.home.clone())
    }
}

/// Builds the clients whose toolchain is installed.
pub fn prepare() -> Result<Clients, Failure> {
    let clients = prepare_comparisons()?;

    if on_path("go").is_some() {
        build_go(&clients.home)?;
    }
    if on_path("npm").is_some() {
        install_javascript(&clients.home)?;
    }
    Ok(clients)
}

/// Builds only [`GO_COMPARISONS`].
pub fn prepare_comparisons() -> Result<Clients, Failure> {
    let home = cache().join("suites/clients");
    create_dir(&home)?;

    if on_path("go").is_some() {
        step("building the comparisons of certificates with Go");
        for (name, package) in GO_COMPARISONS {
            build_program(&workspace().join(GO_MODULE), package, &home.join(name))?;
        }
    }
    Ok(Clients { home })
}

fn build_go(home: &Path) -> Result<(), Failure> {
    step("building Helm and the Go clients (about eight minutes on two cores the first time)");
    let module = workspace().join(GO_MODULE);
    let download = |dependency: &str| {
        // Inside our module, Go would add those with a version of their own to `go.sum`.
        let place = if dependency.contains('@') {
            home
        } else {
            &module
        };
        let about = output(
            Command::new("go")
                .current_dir(place)
                .args(["mod", "download", "-json", dependency]),
        )?;
        let directory = about
            .split_once("\"Dir\": \"")
            .and_then(|(_, rest)| rest.split('"').next());
        directory
            .map(str::to_owned)
            .ok_or_else(|| Failure::new(format!("cannot download {dependency}: {about}")))
    };

    GO_PROGRAMS
        .iter()
        .try_for_each(|(name, package)| build_program(&module, package, &home.join(name)))?;
    build_program(
        download(KUEUE)?.as_ref(),
        "./cmd/kueue",
        &home.join("kueue"),
    )?;
    GO_DATA.iter().try_for_each(|(name, dependency, path)| {
        write(
            &home.join(name),
            &format!("{}/{path}", download(dependency)?),
        )
    })
}

fn build_program(module: &Path, package: &str, program: &Path) -> Result<(), Failure> {
    let mut go = Command::new("go");
    // Operators run in images without a C library. Skipping optimisation shortens the build.
    go.current_dir(module).env("CGO_ENABLED", "0");
    go.args([
        "build",
        "-mod=readonly",
        "-trimpath",
        "-buildvcs=false",
        "-gcflags=all=-N -l -dwarf=false",
        LINKER_FLAGS,
    ]);
    run(go.arg("-o").arg(program).arg(package))
}

fn install_javascript(home: &Path) -> Result<(), Failure> {
    let done = home.join(format!("client-node-{JAVASCRIPT_CLIENT_VERSION}"));
    if done.is_file() {
        return Ok(());
    }

    step("installing the JavaScript client (once per machine)");
    let mut npm = Command::new("npm");
    npm.args([
        "install",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
        "--prefix",
    ])
    .arg(home);
    run(npm.arg(format!(
        "@kubernetes/client-node@{JAVASCRIPT_CLIENT_VERSION}"
    )))?;
    write(&done, "")
}
