//! Keeps the command lines of earlier releases working, by rewriting them into today's.

use crate::{suite, words};

/// The start of a former command line, and what replaces it. The first match counts.
const RENAMED: &[(&str, &str)] = &[
    ("simulate --controllers", "suite simulate-controllers"),
    ("simulate --volumes", "suite simulate-volumes"),
    ("simulate --api", "suite simulate-api"),
    ("drill --volumes", "suite drill-volumes"),
    ("layers", "lint layers"),
    ("view-speed", "speed view"),
    ("dev-speed", "speed dev"),
    ("limits", "generate limits"),
    ("schema-table", "generate schema-table"),
    ("fixtures", "generate fixtures"),
    ("oracle", "generate oracle"),
    ("screenshot", "generate screenshot"),
];

/// The first argument of these was the program to test.
const PROGRAM_FIRST: [&str; 5] = [
    "containerd-test",
    "kubeadm-test",
    "s3-test",
    "systemd-test",
    "verify",
];

/// These are commands as well as suites.
const COMMANDS: [&str; 3] = ["ci", "dist", "test"];

/// Returns any other command line unchanged.
pub fn translate(mut line: Vec<String>) -> Vec<String> {
    let name = line.first().cloned().unwrap_or_default();
    let is_value = |word: Option<&String>| word.is_some_and(|word| !word.starts_with('-'));

    // Unlike the suite, this runs what it can on a machine that lacks a toolchain.
    if name == "clients" {
        let command = ["test"].iter().chain(suite::CLIENT_TESTS);
        return command.map(|word| (*word).to_owned()).collect();
    }

    if PROGRAM_FIRST.contains(&name.as_str()) && is_value(line.get(1)) {
        line.insert(1, "--program".to_owned());
    }
    if name == "drill"
        && let Some(flag) = line.iter().position(|word| word == "--targets")
        && is_value(line.get(flag + 1))
    {
        line.insert(flag + 1, "--program".to_owned());
    }

    for (former, current) in RENAMED {
        if let Some(rest) = line.strip_prefix(&words(former)[..]) {
            return [&words(current), rest].concat();
        }
    }
    if suite::find(&name).is_ok() && !COMMANDS.contains(&name.as_str()) {
        line.insert(0, "suite".to_owned());
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These mean the same with `suite` in front.
    const SUITES: &str = "
        aarch64
        aarch64-test kontiki.tar.gz
        add-ons --only flux --program k
        admission-test --part cel --keep dir
        calibrate --program k 13766
        conformance sig-apps --program=k
        conformance --beyond --program k
        conformance --dra
        controller-test --seed 87 --count 1
        controller-test --record
        containerd-test
        defaults
        drill --seed 7 --program 0.2.0
        drill --seeds 2..4 --steps trickle
        flood --minutes 5
        flood --seed 3
        identity-test --minutes 5
        identity-test --seed 3
        integration job --tests Scale --program k
        kubeadm-test --stage large
        kubelet-test
        model-check
        neighbour-test
        plan-test --count 3 --seed 1
        pod-test --count 3 --seed 1
        program-test --program k
        s3-test
        simulate --minutes 5
        simulate --seed 18
        simulate --planted StaleRead
        soak --minutes 240 --program k
        systemd-test
        upgrade-test 0.4.0
        verify
        vm-test --kernel dir --exact a";

    const OTHERS: &str = "
        containerd-test k                 => suite containerd-test --program k
        kubeadm-test k --large            => suite kubeadm-test --program k --large
        s3-test k                         => suite s3-test --program k
        systemd-test k.deb                => suite systemd-test --program k.deb
        verify k                          => suite verify --program k
        drill --targets k --seed 1        => suite drill --targets --program k --seed 1
        drill --volumes --seeds 0..20     => suite drill-volumes --seeds 0..20
        simulate --controllers --planted  => suite simulate-controllers --planted
        simulate --volumes --minutes 30   => suite simulate-volumes --minutes 30
        simulate --api --seed 3           => suite simulate-api --seed 3
        layers                            => lint layers
        view-speed k                      => speed view k
        dev-speed k                       => speed dev k
        limits                            => generate limits
        schema-table                      => generate schema-table
        fixtures 3 0.5.0                  => generate fixtures 3 0.5.0
        oracle kubeconfig                 => generate oracle kubeconfig
        screenshot                        => generate screenshot
        demo                              => demo
        test --all                        => test --all
        lint                              => lint
        ci                                => ci
        release-check drill soak          => release-check drill soak
        bench --program k                 => bench --program k
        figures --reuse                   => figures --reuse
        dist --try k.tar.gz               => dist --try k.tar.gz
        setup                             => setup
        help                              => help";

    fn check(former: &str, expected: &str) {
        let line = translate(words(former));
        assert_eq!(line, words(expected));

        let (_, rest) = crate::select(&line).unwrap();
        if line[0] == "suite" {
            suite::find(&rest[0]).unwrap().options(&rest[1..]).unwrap();
        }
    }

    #[test]
    fn every_former_command_line_is_accepted() {
        for former in SUITES.trim().lines() {
            check(former, &format!("suite {former}"));
        }
        for row in OTHERS.trim().lines() {
            let (former, expected) = row.split_once("=>").unwrap();
            check(former, expected);
        }
    }

    #[test]
    fn clients_runs_its_tests_without_checking_for_toolchains() {
        assert_eq!(
            translate(words("clients")),
            ["test", "e2e kubernetes::clients::", "e2e clients::"]
        );
    }

    #[test]
    fn an_unknown_command_stays_unknown() {
        let line = translate(words("generate nothing"));

        let failure = crate::select(&line).unwrap_err().to_string();
        assert!(failure.starts_with("unknown command \"generate nothing\""));
    }
}
