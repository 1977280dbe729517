//! A node with a default and a restricted pod, and helpers to run attacks in both.

use std::future::Future;
use std::path::Path;

use kontiki_node_agent::runtime::plan::{
    CapabilitySet, ContainerPlan, Mount, MountSource, Propagation, UserPlan,
};

use crate::support::{Node, on_a_node, sandbox};

/// The pod from which an attack runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pod {
    /// Root with the default capabilities and the default seccomp profile.
    Default,
    /// Satisfies Pod Security's `restricted` level: not root, no capabilities, no privilege
    /// escalation.
    Restricted,
}

impl Pod {
    pub(crate) const ALL: [Self; 2] = [Self::Default, Self::Restricted];

    pub(crate) fn uid(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Restricted => "restricted",
        }
    }
}

/// A node with both pods running.
pub(crate) struct Pods {
    pub(crate) node: Node,
    /// The shims are in the order of [`Pod::ALL`].
    shims: Vec<u32>,
    attempt: u32,
}

/// The result of a container.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    /// Stdout and stderr, interleaved.
    pub(crate) output: String,
}

/// A shell script that must fail with the expected error.
pub(crate) struct Attack {
    pub(crate) script: &'static str,
    /// Expected part of the output, in the order of [`Pod::ALL`].
    pub(crate) refusals: [&'static str; 2],
}

/// An attack that fails with the same error in both pods.
pub(crate) const fn attack(script: &'static str, refusal: &'static str) -> Attack {
    Attack {
        script,
        refusals: [refusal, refusal],
    }
}

/// An attack that fails with different errors in the default and the restricted pod.
pub(crate) const fn differing(script: &'static str, refusals: [&'static str; 2]) -> Attack {
    Attack { script, refusals }
}

/// Runs `body` on a new node with both pods, and cleans up afterwards.
pub(crate) fn from_both_pods<F, Fut>(body: F)
where
    F: FnOnce(Pods) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    on_a_node(|node| async move {
        let mut shims = Vec::new();
        for pod in Pod::ALL {
            shims.push(node.create(sandbox(pod.uid())).await.shim_pid);
        }
        body(Pods {
            node,
            shims,
            attempt: 0,
        })
        .await;
    });
}

/// A private, writable bind mount.
pub(crate) fn bind(source: impl AsRef<Path>, destination: &str) -> Mount {
    Mount {
        destination: destination.into(),
        source: MountSource::Bind(source.as_ref().to_owned()),
        read_only: false,
        propagation: Propagation::Private,
    }
}

impl Pods {
    /// The pid of the pod's shim.
    pub(crate) fn shim(&self, pod: Pod) -> u32 {
        self.shims[pod as usize]
    }

    /// Plans a container that runs `script`. Tests may change the plan before they
    /// [`run`](Self::run) it.
    pub(crate) fn shell(&mut self, pod: Pod, script: &str) -> ContainerPlan {
        let mut plan = self.node.shell(pod.uid(), script);
        self.attempt += 1;
        plan.attempt = self.attempt;
        plan.log_path.set_file_name(format!("{}.log", self.attempt));
        if pod == Pod::Restricted {
            plan.user = UserPlan {
                uid: 1000,
                gid: 1000,
                groups: Vec::new(),
            };
            plan.capabilities = CapabilitySet::empty();
            plan.no_new_privileges = true;
        }
        plan
    }

    /// Runs a container and waits for its exit.
    pub(crate) async fn run(&mut self, pod: Pod, plan: ContainerPlan) -> Outcome {
        let log = plan.log_path.clone();
        self.node.start(pod.uid(), plan).await;
        let (_, exit) = self.node.exit().await;
        let log = std::fs::read_to_string(log).unwrap();
        let lines = log
            .lines()
            .map(|line| line.splitn(4, ' ').nth(3).unwrap_or_default().to_owned() + "\n");
        Outcome {
            code: exit.code,
            output: lines.collect(),
        }
    }

    pub(crate) async fn run_script(&mut self, pod: Pod, script: &str) -> Outcome {
        let plan = self.shell(pod, script);
        self.run(pod, plan).await
    }

    /// Runs each attack in each pod, and panics with a list of those that succeeded or failed with
    /// an unexpected error.
    pub(crate) async fn expect_refusals(&mut self, attacks: &[Attack]) {
        self.expect_refusals_of(|_, _| (), attacks).await;
    }

    /// The same, with a plan modified by `change`. One container per pod runs all scripts in turn.
    pub(crate) async fn expect_refusals_of(
        &mut self,
        change: impl Fn(Pod, &mut ContainerPlan),
        attacks: &[Attack],
    ) {
        let run_each = format!(
            r#"for script in "$@"; do sh -c "$script" 2>&1; code=$?; echo; echo "{END}$code"; done"#
        );
        let mut failures = String::new();
        for (index, pod) in Pod::ALL.into_iter().enumerate() {
            let mut plan = self.shell(pod, &run_each);
            plan.argv.push("sh".to_owned());
            plan.argv
                .extend(attacks.iter().map(|attack| attack.script.to_owned()));
            change(pod, &mut plan);
            let output = self.run(pod, plan).await.output;
            let mut rest = output.as_str();
            for Attack { script, refusals } in attacks {
                let (text, after) = rest
                    .split_once(END)
                    .unwrap_or_else(|| panic!("{pod:?}: {script}: {output}"));
                let (code, after) = after.split_once('\n').unwrap();
                rest = after;
                if code == "0" || !text.contains(refusals[index]) {
                    let expected = refusals[index];
                    failures += &format!(
                        "{pod:?}: {script}\n  expected {expected:?}, got {code}: {text}\n"
                    );
                }
            }
        }
        assert!(
            failures.is_empty(),
            "these attacks did not fail as expected:\n{failures}"
        );
    }
}

/// Precedes the exit code of each script in the output.
const END: &str = "=== exit code ";
