//! Examines whether a machine can run a cluster, and names the remedy for each problem.
//!
//! [`facts`] looks at the machine, and this module judges. `kontiki check` prints all findings. An
//! agent logs those that its own start would not reveal.

mod facts;

use std::fmt;
use std::path::Path;

use self::facts::{Facts, Firewall, MissingModules, Port, SELINUX_WAIVER, SeLinux};
use crate::io::file_system::{REMEDY, TMPFS, describe_obstacle};
use crate::io::machine::kernel_version;
use crate::runtime::network::tunnels::{VXLAN_PORT, WIREGUARD_PORT};

const KERNEL_MIN: (u32, u32) = (6, 1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// Pods cannot run, or cannot reach each other.
    Error,
    Warning,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    /// The problem, and then its remedy.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = if self.severity == Severity::Error {
            "error"
        } else {
            "warning"
        };
        write!(formatter, "{severity}: {}", self.text)
    }
}

/// What was examined, each with its findings.
pub type Report = Vec<(&'static str, Vec<Finding>)>;

/// Examines a machine on which Kontiki is yet to start. It leaves nothing behind, but the kernel
/// may load modules.
pub fn examine(data_dir: &Path, bridge: &str) -> Report {
    examine_running(data_dir, bridge, &|_| false)
}

/// [`examine`] for a machine on which Kontiki may have its ports already.
pub fn examine_running(data_dir: &Path, bridge: &str, is_own_port: &dyn Fn(u16) -> bool) -> Report {
    let mut facts = Facts::read(data_dir).with_probes(bridge);
    facts.taken_ports.retain(|port| !is_own_port(port.number));
    judge(&facts)
}

/// Why an agent must not start on this machine, and the remedy.
pub fn refusal(data_dir: &Path) -> Option<String> {
    let finding = selinux(SeLinux::read(data_dir))?;
    (finding.severity == Severity::Error).then_some(finding.text)
}

pub(crate) fn log_findings(data_dir: &Path) {
    for (subject, findings) in judge(&Facts::read(data_dir)) {
        findings
            .iter()
            .for_each(|finding| tracing::warn!(subject, "{}", finding.text));
    }
}

fn judge(facts: &Facts) -> Report {
    let root = "a node agent needs root, and only root can examine modules and firewall. Run: sudo kontiki check";
    let clock = "no NTP daemon sets the clock, and certificates and tokens fail where clocks differ. Run: timedatectl \
                 set-ntp true";
    vec![
        (
            "user",
            Vec::from_iter((!facts.is_root).then(|| error(root))),
        ),
        ("kernel", kernel(facts)),
        ("SELinux", selinux(facts.selinux).into_iter().collect()),
        (
            "cgroups",
            facts
                .missing_controllers
                .iter()
                .map(|name| controller(name))
                .collect::<Vec<_>>(),
        ),
        (
            "ports",
            facts.taken_ports.iter().map(port).collect::<Vec<_>>(),
        ),
        ("firewall", firewall(facts)),
        ("file system", Vec::from_iter(file_system(facts))),
        (
            "clock",
            Vec::from_iter((!facts.is_clock_synchronised).then(|| warning(clock))),
        ),
    ]
}

fn error(text: impl Into<String>) -> Finding {
    Finding {
        severity: Severity::Error,
        text: text.into(),
    }
}

fn warning(text: impl Into<String>) -> Finding {
    Finding {
        severity: Severity::Warning,
        text: text.into(),
    }
}

fn kernel(facts: &Facts) -> Vec<Finding> {
    let release = &facts.kernel_release;
    let (major, minor) = KERNEL_MIN;
    let is_old = kernel_version(release).is_some_and(|version| version < KERNEL_MIN);
    let old = is_old.then(|| {
        warning(format!(
            "Linux {release} is not supported. Install Linux {major}.{minor} or later"
        ))
    });

    let missing = facts.missing_modules.iter().map(|missing| {
        let MissingModules { names, why } = missing;
        let text =
            format!("{why}. Install the kernel's extra modules, and run: modprobe --all {names}");
        // Only nodes behind a router need the tunnel.
        if *names == "vxlan" {
            warning(text)
        } else {
            error(text)
        }
    });
    old.into_iter().chain(missing).collect()
}

fn selinux(state: SeLinux) -> Option<Finding> {
    let problem = "SELinux is enforcing, but Kontiki does not label pods, so the policy does not confine them";
    match state {
        SeLinux::NotEnforcing => None,
        SeLinux::Waived => Some(warning(problem)),
        SeLinux::Enforcing => Some(error(format!(
            "{problem}. Join this machine with a kubelet, or accept that and run: install -D -m 644 /dev/null /{SELINUX_WAIVER}"
        ))),
    }
}

fn controller(name: &str) -> Finding {
    warning(format!(
        "the {name} controller is missing, so its limits are not enforced. Boot with cgroup_enable={name}; in a container, \
         delegate it"
    ))
}

fn port(Port { number, user, flag }: &Port) -> Finding {
    warning(format!(
        "TCP port {number} is in use, but {user} needs it. Unless Kontiki has it, stop its program or set {flag}"
    ))
}

fn firewall(facts: &Facts) -> Vec<Finding> {
    let tcp = "6443,2380,10250";
    let udp = format!("{VXLAN_PORT},{WIREGUARD_PORT}");
    let remedy = facts.closed_firewall.map(|firewall| match firewall {
        Firewall::Ufw => format!("Run: ufw allow {tcp}/tcp; ufw allow {udp}/udp"),
        Firewall::Firewalld => {
            format!(
                "Run: firewall-cmd --permanent --add-port={{{tcp}}}/tcp --add-port={{{udp}}}/udp; firewall-cmd --reload"
            )
        }
        Firewall::Other => format!("Allow TCP {tcp} and UDP {udp} from them"),
    });

    let closed = remedy.map(|remedy| {
        warning(format!(
            "the firewall may keep out the cluster's other machines. {remedy}"
        ))
    });
    facts.obstacle.iter().map(error).chain(closed).collect()
}

fn file_system(facts: &Facts) -> Option<Finding> {
    let directory = &facts.data_dir;
    Some(match facts.file_system? {
        TMPFS => warning(format!(
            "{} is on tmpfs, so a reboot loses all data. Choose a --data-dir on a local disk, such as ext4 or XFS",
            directory.display()
        )),
        kind => error(format!("{}. {REMEDY}", describe_obstacle(directory, kind))),
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn findings(facts: &Facts) -> String {
        judge(facts)
            .into_iter()
            .flat_map(|(_, findings)| findings)
            .map(|finding| format!("{finding}\n"))
            .collect()
    }

    #[test]
    fn each_problem_comes_with_its_remedy() {
        let kernel_release = "6.1.0-28-amd64".to_owned();
        let good = Facts {
            is_root: true,
            is_clock_synchronised: true,
            kernel_release,
            ..Facts::default()
        };
        assert_eq!(findings(&good), "");

        let bad = Facts {
            kernel_release: "5.15.0-91".to_owned(),
            missing_modules: vec![MissingModules {
                names: "veth",
                why: "pods get no interface".to_owned(),
            }],
            missing_controllers: vec!["memory"],
            taken_ports: vec![Port::new(80, "the Ingress proxy", "--ingress-http-address")],
            closed_firewall: Some(Firewall::Ufw),
            data_dir: "/data".into(),
            file_system: Some("NFS"),
            ..good
        };
        expect![[r"
            warning: Linux 5.15.0-91 is not supported. Install Linux 6.1 or later
            error: pods get no interface. Install the kernel's extra modules, and run: modprobe --all veth
            warning: the memory controller is missing, so its limits are not enforced. Boot with cgroup_enable=memory; in a container, delegate it
            warning: TCP port 80 is in use, but the Ingress proxy needs it. Unless Kontiki has it, stop its program or set --ingress-http-address
            warning: the firewall may keep out the cluster's other machines. Run: ufw allow 6443,2380,10250/tcp; ufw allow 8472,51820/udp
            error: /data is on NFS, which cannot hold the writable layers of containers. Stop Kontiki, move its --data-dir to ext4 or XFS, such as a volume of Docker, and name the new place
        "]]
        .assert_eq(&findings(&bad));
    }

    #[test]
    fn enforcing_selinux_is_an_error_unless_it_is_waived() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let of = |node, is_rootless| {
            selinux(SeLinux::below(
                root.path(),
                &root.path().join(node),
                is_rootless,
            ))
        };
        let finding = |is_rootless| of("new", is_rootless);

        assert_eq!(finding(false), None);
        write("sys/fs/selinux/enforce", "0");
        assert_eq!(finding(false), None);

        write("sys/fs/selinux/enforce", "1");
        let refusal = finding(false).unwrap().to_string();
        assert!(
            refusal.starts_with("error: SELinux is enforcing"),
            "{refusal}"
        );
        assert_eq!(finding(true).unwrap().severity, Severity::Warning);

        write("upgraded/pods/uid", "");
        assert_eq!(of("upgraded", false).unwrap().severity, Severity::Warning);

        write("etc/kontiki/ignore-selinux", "");
        assert_eq!(finding(false).unwrap().severity, Severity::Warning);
    }
}
