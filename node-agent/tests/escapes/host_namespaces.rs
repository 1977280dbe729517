//! Pods that share linux namespaces with the node must not gain any further access.

use kontiki_node_agent::runtime::RuntimeError;
use kontiki_node_agent::runtime::plan::{ContainerPlan, NetworkMode};

use crate::fixture::{Pod, attack, from_both_pods};
use crate::support::sandbox;

#[test]
fn pods_with_host_pid_cannot_access_the_shim() {
    from_both_pods(|mut pods| async move {
        let shims = Pod::ALL.map(|pod| pods.shim(pod));
        let share_pids = |pod: Pod, plan: &mut ContainerPlan| {
            plan.host_pid = true;
            plan.env.push(format!("SHIM={}", shims[pod as usize]));
        };
        let attacks = [
            attack("ls /proc/$SHIM/root/", "Permission denied"),
            attack("ls /proc/$SHIM/cwd/", "Permission denied"),
            attack("ls /proc/$SHIM/fd/0/", "Permission denied"),
            attack("cat /proc/$SHIM/environ", "Permission denied"),
            attack("head -c 1 /proc/$SHIM/mem", "Permission denied"),
            attack("cat /proc/$SHIM/maps", "Permission denied"),
            attack("echo x >> /proc/$SHIM/exe", "Permission denied"),
            attack("nsenter -t $SHIM -m true", ""),
            attack("ls /proc/1/root/", "Permission denied"),
        ];
        pods.expect_refusals_of(share_pids, &attacks).await;
    });
}

#[test]
fn sysctls_of_the_node_are_refused() {
    from_both_pods(|pods| async move {
        let cases = [
            (
                NetworkMode::Host,
                false,
                "net.core.somaxconn",
                "may not be specified when 'hostNetwork' is true",
            ),
            (
                NetworkMode::Host,
                false,
                "kernel.domainname",
                "may not be specified when 'hostNetwork' is true",
            ),
            (
                NetworkMode::Pod,
                true,
                "kernel.shmmax",
                "may not be specified when 'hostIPC' is true",
            ),
            (
                NetworkMode::Pod,
                true,
                "fs/mqueue/msg_max",
                "may not be specified when 'hostIPC' is true",
            ),
            (
                NetworkMode::Pod,
                false,
                "kernel.core_pattern",
                "is not a namespaced sysctl",
            ),
            (
                NetworkMode::Pod,
                false,
                "net.ipv4/../../../kernel/core_pattern",
                "is not a namespaced sysctl",
            ),
        ];
        for (network, host_ipc, name, refusal) in cases {
            // If the check fails, this writes the node's current value back.
            let path = format!("/proc/sys/{}", name.replace('.', "/"));
            let value = std::fs::read_to_string(path).unwrap_or_default();
            let mut plan = sandbox("sysctls");
            (plan.network, plan.host_ipc) = (network, host_ipc);
            plan.sysctls
                .insert(name.to_owned(), value.trim().to_owned());
            let error = pods.node.runtime.create_sandbox(plan).await.unwrap_err();
            assert!(
                matches!(error, RuntimeError::InvalidPlan(_)),
                "{name}: {error}"
            );
            let message = error.to_string();
            assert!(
                message.contains("spec.securityContext.sysctls") && message.contains(refusal),
                "{message}"
            );
        }
    });
}

#[test]
fn sysctls_of_a_pod_do_not_affect_the_node() {
    from_both_pods(|mut pods| async move {
        let read = || std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let before = read();
        let mut plan = sandbox("own-sysctls");
        plan.sysctls = [("net.core.somaxconn", "123"), ("kernel.shmmni", "77")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        pods.node.create(plan).await;
        let plan = pods.node.shell(
            "own-sysctls",
            "cat /proc/sys/net/core/somaxconn /proc/sys/kernel/shmmni",
        );
        pods.node.start("own-sysctls", plan).await;
        pods.node.exit().await;

        assert_eq!(
            (pods.node.log("own-sysctls").as_str(), read()),
            ("123\n77\n", before)
        );
    });
}
