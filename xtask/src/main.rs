//! The developer's commands. `cargo xtask demo` and `cargo xtask test` are all a newcomer needs on
//! a bare machine.
//!
//! It has no dependencies, so it compiles in seconds and can report progress while everything else
//! builds.

#![allow(clippy::disallowed_methods, reason = "xtask only does I/O")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod aarch64;
mod bench;
mod ci;
mod clients;
mod conformance;
mod containerd;
mod defaults;
mod demo;
mod dev_speed;
mod dist;
#[cfg(test)]
mod documents;
mod drill;
mod emulated;
mod etcd;
mod figures;
#[cfg(test)]
mod first_build;
mod fixtures;
mod generators;
mod integration;
mod kubeadm;
mod layers;
mod limits;
mod model;
mod neighbours;
mod new_items;
mod oracle;
mod passed;
mod pinned;
mod pods;
mod process;
mod programs;
mod progress;
mod public_items;
mod release;
mod release_check;
mod rootfs;
mod runner;
mod s3;
mod schema_table;
mod setup;
mod simulate;
mod soak;
mod suites;
pub mod systemd;
mod test;
mod tiers;
mod upgrade;
mod verdict;
mod verify;
mod vm;
mod web_view;

use std::process::ExitCode;

use self::process::Failure;

const USAGE: &str = "\
cargo xtask <command>

  demo     set up what is missing, build, and show a command's way through a three-server cluster
  test     set up what is missing, and run the quick tests; with --all, also the slow ones, the packages, aarch64
           and vm-test; with other arguments, the tests of either tier whose names contain one of them
  clients  test with Helm, Patroni, and clients of Kubernetes and etcd in Go, Java and JavaScript (needs Go, Node.js
           and micromamba)
  vm-test  run the node agent's tests on Debian 12's kernel in a virtual machine; arguments go to the tests
  systemd-test     install, upgrade and remove the Debian package on Debian 13 in a virtual machine, with pods and a
                   reboot; takes a package or a program other than this tree's
  upgrade-test     upgrade three machines from the latest release to this tree, one at a time and under load; takes
                   another release, commit or program to start from
  pod-test [--count N] [--seed N]  compare generated pods with those of a kubelet, containerd and runc (needs micromamba)
  plan-test [--count N] [--seed N]  compare `kontiki plan` with what kubectl and Helm then do, in 500 generated cases
                   (needs Go)
  controller-test [--count N] [--seed N]  compare the controllers and the scheduler with Kubernetes', in 500 generated
                   stories (needs Go)
  admission-test [--part NAME]  compare what webhooks and policies see and do with Kubernetes, and run CEL's conformance
                   tests on both (needs Go)
  identity-test [--minutes M | --seed N]  compare generated certificates with Go, and generated signing requests with
                   Kubernetes, for an hour (needs Go and micromamba)
  program-test     run PostgreSQL, systemd, buildah, OpenVPN, strace, the node exporter and rsyslog in pods
  add-ons [--only NAME]  run cert-manager, Kyverno, Flux, Velero, Cilium and the other add-ons of
                   docs/reference/add-ons.md; compare DNS with CoreDNS and Ingresses with nginx (needs Go and micromamba)
  neighbour-test   run a node beside firewalld, ufw and Docker, and compare the Ingress proxy with nginx (needs root)
  kubelet-test     follow docs/guide/kubelet.md with a stock kubelet, kube-proxy and containerd (needs Go and micromamba)
  containerd-test  run generated images under Kontiki and under containerd, and compare; takes a program other than
                   this tree's
  kubeadm-test     move a cluster of real kubeadm to Kontiki under load, grow it, and move out again; takes a program
                   other than this tree's (needs micromamba)
  s3-test  save and restore backups, and with restic a volume, through SeaweedFS from conda-forge; takes a program other
           than this tree's
  conformance      run Kubernetes' conformance suite, or the specs whose names match a regular expression; with
                   --beyond, further specs of five groups; with --dra, those of dynamic resource allocation; with
                   --program, against that program (needs Go)
  integration [PACKAGE…] [--tests REGEX]  run Kubernetes' integration tests; with --program, against that program
                   (needs Go)
  defaults check that each flag, configuration field and enabled feature gate of Kubernetes has a verdict (needs Go)
  simulate run the store in its simulator for a minute, or for --minutes M; --seed N replays one run with its timeline,
           and --planted shows that it finds planted bugs; with --controllers first, controllers and scheduler instead;
           with --volumes first, and --minutes or --seed, stories about local volumes on a model;
           with --api first, and --minutes or --seed, it checks what clients of API servers see under faults
  verify   run `kontiki bench verify` with all faults for an hour, on the store and then on the API; takes a program
           other than this tree's
  calibrate [--program FILE] [BUG…]  show that `kontiki bench verify` finds known bugs in old releases of etcd, and no
           longer in those with their fixes (needs Go)
  model-check      run spin on the model of Raft in which followers commit, and show that it finds planted bugs
  drill    put three machines through 40 seeds of accidents and operations, mended only with the printed remedies;
           takes --seed N, --seeds FIRST..END, --steps A,B, and --program with another program or commit;
           --targets FILE runs an optimised program, and fails at the gaps that the product promises;
           with --volumes first, it plays stories about local volumes instead
  flood [--minutes M | --seed N]  flood every port of a cluster as a client without credentials, for an hour, and check
                   its memory and that its users are served
  soak     churn pods and custom resources under faults for 36 minutes, or for --minutes M, and check that no resource
           grows; with --program, against that program
  screenshot       take README's picture of the web view
  view-speed       measure the web view in Chromium, with 100 and 10,000 pods; takes a program other than this tree's
  dev-speed        measure the start of `kontiki dev run` and of envtest (needs Go and micromamba); takes a program
                   other than this tree's
  aarch64  check that the node agent compiles for aarch64
  aarch64-test     install the release for aarch64 in an emulated machine, and run the demonstration's Pod; takes a
                   tarball other than this tree's
  layers   check that the modules of no crate form a cycle
  new-items  check that an item which is new since the latest release is pub only if another crate needs it
  limits   rewrite docs/reference/limits.md from the constants in the code
  lint     check format, lints, generated files, licences and documentation
  ci       what CI runs: `lint`, the quick tests, the slow ones that guard credentials and stored data, and the
           demonstration
  release-check [--list | NAME…]  run every suite that a release needs, or the named ones, except those that have
                   passed with the same sources, and print a table
  public-items     check that the crates' public items of the latest release still exist
  bench    compare a release build with etcd 3.7 (needs Go) and write a report, run the criterion benchmarks, and show
           the changes since the last run on this machine; with --compare, --program FILE or --etcd-bin FILE only
           compare, and pass other arguments to `kontiki bench`; with other arguments, run only `cargo bench` with them
  figures  measure a release build against etcd and Kubernetes, and rewrite the tables and the chart of README and
           docs/reference/benchmarks.md (needs Go and micromamba); takes --program FILE, and --reuse for saved results
  dist     build the release, and pack it as a tarball for install.sh and as a Debian package; with --test, pack a debug
           build and install it in a Debian; with --target aarch64-unknown-linux-gnu, cross-compile; with --try TARBALL,
           run a pod with that tarball; with --check-tag TAG, check that TAG names this tree's release
  fixtures record the data directories of a new format for tests/compatibility; takes its number, and a program
           other than this tree's or the number of a release
  oracle   record the answers of upstream's kube-apiserver for tests/kubernetes/api_conformance.rs; takes a kubeconfig
  schema-table  rewrite control/schema/src/table.txt from Kubernetes' Go types (needs Go)
  setup    only install what the build and the tests need
";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let rest: Vec<String> = arguments.collect();

    let result = match command.as_str() {
        "demo" => demo::show(&rest),
        "test" => test::command(&rest),
        "clients" => test::command(&[tiers::CLIENTS, "e2e clients::"].map(str::to_owned)),
        "kubelet-test" => test::command(&[tiers::KUBELET.to_owned()]),
        "identity-test" => generators::identities(&rest),
        "pod-test" => pods::test(&rest),
        "controller-test" => pods::test_controllers(&rest),
        "admission-test" => pods::test_admission(&rest),
        "plan-test" => pods::test_plans(&rest),
        "program-test" => pods::test_programs(&rest),
        "add-ons" => pods::test_add_ons(&rest),
        "kubeadm-test" => kubeadm::test(&rest),
        "vm-test" => vm::test(&rest),
        "systemd-test" => crate::systemd::test(&rest),
        "neighbour-test" => neighbours::test(),
        "upgrade-test" => upgrade::test(&rest),
        "containerd-test" => containerd::test(&rest),
        "s3-test" => s3::test(&rest),
        "integration" => integration::test(&rest),
        "defaults" => defaults::check(),
        "conformance" => conformance::test(&rest),
        "model-check" => model::command(&rest),
        "simulate" => simulate::command(&rest),
        "verify" => verify::command(&rest),
        "calibrate" => verify::calibration::command(&rest),
        "drill" => drill::command(&rest),
        "flood" => generators::floods(&rest),
        "soak" => soak::command(&rest),
        "screenshot" => web_view::screenshot(),
        "view-speed" => web_view::speed(&rest),
        "dev-speed" => dev_speed::command(&rest),
        "aarch64" => aarch64::command(),
        "aarch64-test" => emulated::test(&rest),
        "layers" => layers::check(),
        "new-items" => new_items::check(),
        "limits" => limits::generate(),
        "lint" => ci::lint(),
        "ci" => ci::run_all(),
        "release-check" => release_check::command(&rest),
        "public-items" => public_items::check(&rest),
        "bench" => bench::run_all(&rest),
        "figures" => figures::command(&rest),
        "fixtures" => fixtures::record(&rest),
        "oracle" => oracle::record(&rest),
        "schema-table" => schema_table::generate(),
        "dist" => dist::command(&rest),
        "setup" => setup::ensure(setup::ALL),
        "" | "help" | "-h" | "--help" => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        other => Err(Failure::new(format!(
            "unknown command {other:?}\n\n{USAGE}"
        ))),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("xtask: {failure}");
            ExitCode::FAILURE
        }
    }
}
