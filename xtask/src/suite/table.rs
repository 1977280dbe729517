//! The table of suites. `tests/README.md` has a copy, which a test keeps true.

use super::Length::{self, Chosen, Measured};
use super::need::Need::{Apt, Go, Micromamba, Node, Root, X86};
use super::script::Input::{
    self, Cache, Clients, CondaForge, ControlPlane, Kubernetes, Out, PinnedTools,
};
use super::script::{Build, Interface, Isolation, SCRIPT, Script};
use super::{Release, Step, Suite};
use crate::passed::{PROGRAM, TREE};
use crate::{
    aarch64, drill, emulated, generators, model, neighbours, pinned, setup, simulate, systemd,
    upgrade, verify, vm,
};

/// The suites that find most in the least time come first. Links start from `tests/`.
pub const SUITES: &[Suite] = &[
    Suite {
        name: "ci",
        shows: "The lints, the quick tier, the guards and the demonstration pass",
        needs: &[Root, Go, Micromamba],
        length: Measured(26),
        takes_seed: true,
        steps: &[Step::Xtask(&["ci"])],
        sources: TREE,
        ..SUITE
    },
    Suite {
        name: "defaults",
        shows: "Each flag, configuration field and enabled feature gate of Kubernetes has a \
                [verdict](defaults/inventory.txt)",
        needs: &[Go],
        steps: &[Step::Script(Script {
            file: "defaults/run.py",
            interface: Interface::NoFlags,
            build: None,
            inputs: &[],
            ..SCRIPT
        })],
        sources: TREE,
        ..SUITE
    },
    Suite {
        name: "test",
        shows: "Both tiers pass, and so do the packages, `aarch64` and `vm-test`",
        needs: &[Root, Go, Node, Micromamba, Apt, X86],
        takes_seed: true,
        steps: &[Step::Xtask(&["test", "--all"])],
        sources: TREE,
        ..SUITE
    },
    Suite {
        name: "vm-test",
        shows: "The node agent's tests pass on Debian 12's kernel (Linux 6.1, cgroup v2), in \
                virtual machines",
        needs: &[Apt, X86],
        steps: &[Step::Function(|options| vm::test(&options.own))],
        release: Release::WithinTest,
        ..SUITE
    },
    Suite {
        name: "aarch64",
        shows: "The node agent, which has all architecture-specific code, compiles for aarch64",
        steps: &[Step::Plain(aarch64::command)],
        release: Release::WithinTest,
        ..SUITE
    },
    Suite {
        name: "upgrade-test",
        shows: "Under load, an upgrade from the latest release and its rollback restart no pod, \
                fail no request and lose no write",
        needs: &[Root],
        length: Measured(10),
        steps: &[Step::Function(|options| upgrade::test(&options.own))],
        ..SUITE
    },
    Suite {
        name: "clients",
        shows: "Helm, Patroni, and clients of Kubernetes and etcd in Go, Java and JavaScript work",
        needs: &[Root, Go, Node, Micromamba],
        steps: &[Step::Tests(CLIENT_TESTS)],
        ..SUITE
    },
    Suite {
        name: "kubelet-test",
        shows: "A stock kubelet, kube-proxy and containerd join as [the \
                guide](../docs/guide/kubelet.md) says",
        needs: &[Root, Go, Micromamba],
        steps: &[Step::Tests(&["e2e kubernetes::stock_kubelet::"])],
        sources: TREE,
        ..SUITE
    },
    Suite {
        name: "neighbour-test",
        shows: "Nodes work beside Debian 13's firewalld, ufw and Docker, and the Ingress proxy \
                passes responses on as nginx does",
        needs: &[Root],
        steps: &[Step::Plain(neighbours::test)],
        ..SUITE
    },
    Suite {
        name: "admission-test",
        shows: "Webhooks, policies and CEL behave as in Kubernetes, but for [known \
                differences](admission/known_differences.txt)",
        needs: &[Go],
        installs: Some(setup::TESTS),
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "admission/compare.py",
            inputs: &[ControlPlane, PinnedTools],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "plan-test",
        shows: "500 generated [plans](../docs/guide/history.md#plan) foresee what kubectl and \
                Helm then do",
        needs: &[Root, Go],
        installs: Some(setup::TESTS),
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Script(Script {
            file: "plan/compare.py",
            inputs: &[Clients, PinnedTools],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "controller-test",
        shows: "The controllers and the scheduler end 500 generated \
                [stories](#compare-controllers-with-kubernetes) as those of Kubernetes do",
        needs: &[Go],
        installs: Some(setup::TESTS),
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Script(Script {
            file: "controllers/compare.py",
            inputs: &[ControlPlane, PinnedTools],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "pod-test",
        shows: "300 generated pods, and 12 scenarios of full nodes, go as under a kubelet with \
                runc, but for [known \
                differences](../docs/reference/pods.md#differences-from-a-kubelet-with-runc)",
        needs: &[Root, Micromamba],
        installs: Some(setup::PODS),
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Script(Script {
            file: "pods/compare.py",
            inputs: &[
                CondaForge(pinned::KUBELET, "kubelet"),
                CondaForge(pinned::KUBERNETES_SERVER, "kube-apiserver"),
                PinnedTools,
            ],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "program-test",
        shows: "PostgreSQL, systemd, buildah, OpenVPN, strace, the node exporter and rsyslog run \
                in pods",
        needs: &[Root],
        installs: Some(setup::TESTS),
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "pods/programs.py",
            inputs: &[Cache("programs"), PinnedTools],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "add-ons",
        shows: "[Add-ons such as Cilium, Flux and \
                Velero](../docs/reference/add-ons.md#what-has-run) outlast a change of leader; \
                DNS answers as CoreDNS, and Ingresses as nginx",
        needs: &[Root, Go, Micromamba],
        installs: Some(setup::TESTS),
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "add_ons/run.py",
            inputs: &[
                CondaForge(pinned::HELM, "helm"),
                CondaForge(pinned::PROMETHEUS, "prometheus"),
                CondaForge(pinned::TRAEFIK, "traefik"),
                SEAWEEDFS,
                Cache("add-ons"),
                PinnedTools,
            ],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "dist",
        shows: "The release and its packages build",
        steps: &[Step::Xtask(&["dist"])],
        ..SUITE
    },
    Suite {
        name: "systemd-test",
        shows: "The Debian package [installs](../docs/guide/install.md), upgrades, rolls back, \
                reboots and is removed on Debian 13, in a virtual machine",
        needs: &[Root, X86],
        installs: Some(setup::SYSTEMD),
        length: Measured(24),
        takes_program: true,
        steps: &[Step::Function(systemd::test)],
        ..SUITE
    },
    Suite {
        name: "containerd-test",
        shows: "Generated images have the same files, arguments, variables and users as under \
                containerd with runc",
        needs: &[Root],
        installs: Some(setup::CONTAINERD),
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Script(Script {
            file: "containerd/compare.py",
            interface: Interface::NoFlags,
            isolation: Isolation::Processes,
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "kubeadm-test",
        shows: "A cluster of real kubeadm [moves to Kontiki](../docs/guide/move.md) under load, \
                grows, and moves out again",
        needs: &[Root, Micromamba],
        installs: Some(setup::KUBEADM),
        length: Measured(23),
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "kubeadm/run.py",
            interface: Interface::ProgramAndFlags,
            inputs: &[
                CondaForge(pinned::KUBELET, "kubeadm"),
                CondaForge(pinned::KUBERNETES_SERVER, "kube-apiserver"),
                CondaForge(pinned::HELM, "helm"),
                CondaForge(pinned::COREDNS, "coredns"),
                Kubernetes("KUBERNETES_OLDEST", pinned::KUBERNETES_OLDEST),
                Kubernetes("KUBERNETES_PREVIOUS", pinned::KUBERNETES_PREVIOUS),
                PinnedTools,
            ],
            ..SCRIPT
        })],
        release: Release::With(&["--large"]),
        ..SUITE
    },
    Suite {
        name: "s3-test",
        shows: "[Backups](../docs/guide/backup.md), and with restic a volume, are saved and \
                restored through a real S3 server",
        needs: &[Root, Micromamba],
        installs: Some(setup::S3),
        takes_program: true,
        steps: &[
            Step::Script(Script {
                file: "s3/seaweedfs.sh",
                interface: Interface::NoFlags,
                isolation: Isolation::Processes,
                inputs: &[SEAWEEDFS, PinnedTools],
                ..SCRIPT
            }),
            // This test always runs a debug build of this tree.
            Step::Tests(&["e2e examples::restic::"]),
        ],
        ..SUITE
    },
    Suite {
        name: "integration",
        shows: "[Kubernetes' integration tests](integration/README.md) pass, but for listed \
                exceptions",
        needs: &[Root, Go],
        installs: Some(setup::CONFORMANCE),
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "integration/run.py",
            build: Some(Build::Optimised),
            inputs: &[Cache("integration"), Out("integration")],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "conformance",
        shows: "[Kubernetes' conformance suite](../docs/reference/kubernetes.md#conformance) \
                passes on three servers and two nodes",
        needs: &[Root, Go, Apt],
        installs: Some(setup::CONFORMANCE),
        length: Measured(27),
        takes_program: true,
        steps: &[CONFORMANCE],
        ..SUITE
    },
    Suite {
        name: "conformance-beyond",
        shows: "Further specs of that suite pass, but for [listed \
                exceptions](conformance/exceptions.txt)",
        needs: &[Root, Go, Apt],
        installs: Some(setup::CONFORMANCE),
        takes_program: true,
        arguments: &["--beyond"],
        steps: &[CONFORMANCE],
        ..SUITE
    },
    Suite {
        name: "conformance-dra",
        shows: "Its specs of dynamic resource allocation pass, with its test driver",
        needs: &[Root, Go, Apt],
        installs: Some(setup::CONFORMANCE),
        takes_program: true,
        arguments: &["--dra"],
        steps: &[CONFORMANCE],
        ..SUITE
    },
    Suite {
        name: "aarch64-test",
        shows: "The release for aarch64 installs on an emulated Cortex-A53, and runs the \
                demonstration's Pod",
        steps: &[Step::Function(|options| emulated::test(&options.own))],
        ..SUITE
    },
    Suite {
        name: "drill",
        shows: "After 40 seeds of [accidents and operations](../docs/design/drill.md), the \
                printed remedies mend three machines, and nothing is lost",
        needs: &[Root],
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Function(drill::run)],
        release: Release::With(&["--count", "40", "--upgrades"]),
        ..SUITE
    },
    Suite {
        name: "drill-targets",
        shows: "Through four faults of one machine, writes never pause for 3 s. An application never \
                fails for 5 s, except [behind a slow \
                link](../docs/reference/benchmarks.md#when-a-node-fails)",
        needs: &[Root],
        takes_program: true,
        takes_seed: true,
        arguments: &[
            "--targets",
            "--steps",
            "death,large-packets-lost,trickle,hung-disk",
        ],
        steps: &[Step::Function(drill::run)],
        ..SUITE
    },
    Suite {
        name: "drill-volumes",
        shows: "[Stories about local volumes](../docs/design/volumes.md#tests) on three machines \
                lose no write: 40 seeds, or 20 for a release",
        needs: &[Root],
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Function(drill::run_volumes)],
        release: Release::With(&["--count", "20", "--upgrades"]),
        ..SUITE
    },
    Suite {
        name: "soak",
        shows: "A cluster under churn and faults has no [leak](../docs/design/soak.md)",
        needs: &[Root],
        installs: Some(setup::SOAK),
        length: Chosen {
            usual: 36,
            release: 36,
        },
        takes_program: true,
        steps: &[Step::Script(Script {
            file: "soak/run.py",
            build: Some(Build::Optimised),
            isolation: Isolation::Network,
            inputs: &[Out("soak"), PinnedTools],
            ..SCRIPT
        })],
        ..SUITE
    },
    Suite {
        name: "model-check",
        shows: "spin finds no fault in the [model](../docs/design/round-trips.md#the-model) of \
                Raft, and finds the planted ones",
        installs: Some(setup::MODEL),
        steps: &[Step::Plain(model::check)],
        sources: TREE,
        ..SUITE
    },
    Suite {
        name: "simulate",
        shows: "The store keeps its guarantees in its [simulator](../docs/design/simulator.md)",
        installs: Some(setup::BUILD),
        length: Chosen {
            usual: 1,
            release: 60,
        },
        takes_seed: true,
        steps: &[Step::Function(simulate::store)],
        ..SUITE
    },
    Suite {
        name: "simulate-controllers",
        shows: "[Faults](../docs/design/controllers.md#simulation-with-faults) do not change how \
                the stories of `controller-test` end",
        installs: Some(setup::BUILD),
        length: Chosen {
            usual: 1,
            release: 60,
        },
        takes_seed: true,
        steps: &[Step::Function(simulate::controllers)],
        ..SUITE
    },
    Suite {
        name: "simulate-volumes",
        shows: "Stories about local volumes lose no write on a model of the cluster",
        installs: Some(setup::BUILD),
        length: Chosen {
            usual: 1,
            release: 30,
        },
        takes_seed: true,
        steps: &[Step::Function(simulate::volumes)],
        ..SUITE
    },
    Suite {
        name: "simulate-api",
        shows: "[Clients of the Kubernetes API](../docs/design/verify.md#the-kubernetes-api) see \
                no anomaly under faults",
        needs: &[Root],
        length: Chosen {
            usual: 1,
            release: 30,
        },
        takes_seed: true,
        steps: &[Step::Function(generators::api_faults)],
        ..SUITE
    },
    Suite {
        name: "verify",
        shows: "[`kontiki bench verify`](../docs/design/verify.md) finds no anomaly under all \
                faults, in the store or in the API",
        needs: &[Root],
        installs: Some(setup::VERIFY),
        length: Chosen {
            usual: 60,
            release: 60,
        },
        takes_program: true,
        takes_seed: true,
        steps: &[Step::Function(verify::store_and_api)],
        ..SUITE
    },
    Suite {
        name: "calibrate",
        shows: "`kontiki bench verify` finds [known bugs of \
                etcd](../docs/design/verify.md#calibration), and none of them in releases with \
                their fixes",
        needs: &[Root, Go],
        installs: Some(setup::VERIFY),
        takes_program: true,
        steps: &[Step::Function(verify::calibration::command)],
        ..SUITE
    },
    Suite {
        name: "identity-test",
        shows: "Generated certificates are [judged as Go \
                does](../docs/reference/certificates.md#comparison-with-go), and generated \
                signing requests as Kubernetes does",
        needs: &[Root, Go, Micromamba],
        length: Chosen {
            usual: 60,
            release: 60,
        },
        takes_seed: true,
        steps: &[Step::Function(generators::identities)],
        ..SUITE
    },
    Suite {
        name: "flood",
        shows: "Under floods without credentials on every port, each process keeps [its \
                budget](../docs/reference/limits.md#strangers) and users are served",
        needs: &[Root],
        length: Chosen {
            usual: 60,
            release: 60,
        },
        takes_seed: true,
        steps: &[Step::Function(generators::floods)],
        ..SUITE
    },
];

/// What a row does not say.
const SUITE: Suite = Suite {
    name: "",
    shows: "",
    needs: &[],
    installs: None,
    length: Length::Unknown,
    takes_program: false,
    takes_seed: false,
    arguments: &[],
    steps: &[],
    release: Release::With(&[]),
    sources: PROGRAM,
};

const CONFORMANCE: Step = Step::Script(Script {
    file: "conformance/run.py",
    build: Some(Build::Optimised),
    inputs: &[Cache("conformance"), Out("conformance")],
    ..SCRIPT
});

const SEAWEEDFS: Input = CondaForge("seaweedfs", "weed");

pub const CLIENT_TESTS: &[&str] = &["e2e kubernetes::clients::", "e2e clients::"];
