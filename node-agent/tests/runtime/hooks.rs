//! Generated OCI hooks see and leave behind the same under the built-in runtime as under runc.
//!
//! `KONTIKI_SEED=N` runs the cases from seed `N` on.
//!
//! xtask: needs runc

use std::path::{Path, PathBuf};

use kontiki_node_agent::runtime::plan::SandboxPlan;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::support::{Node, on_a_node, sandbox};

const CASES: u64 = 24;
const MOMENTS: [&str; 3] = ["prestart", "createRuntime", "createContainer"];

/// Finds the container's root as NVIDIA's hooks do, and records what a hook can see. `$1` is the
/// hook's name, and `$2` the file for the record. The container's mounts are compared only for
/// `createContainer`: the built-in runtime also shows them to the other kinds, and runc does not.
const LOOK: &str = r#"
state=$(busybox cat)
field() { echo "$2" | busybox sed -n "s/.*\"$1\":\"\([^\"]*\)\".*/\1/p"; }
bundle=$(field bundle "$state")
config=$bundle/config.json
root=$(busybox sed 's/.*"root":{[^}]*"path":"\([^"]*\)".*/\1/' $config)
case $root in /*) ;; *) root=$bundle/$root ;; esac
# Hooks run as root on this machine, so a wrong path must never reach their deeds.
busybox grep -qs '^web:x:33:33:web:' "$root/etc/passwd" || { echo "not the test's image" >&2; exit 1; }
{
  echo "hook $1, called $0, with $# arguments: $3"
  echo "status: $(field status "$state")"
  echo "has an id: $(field id "$state" | busybox wc -c)"
  echo "has a pid: $(echo "$state" | busybox grep -c '"pid":[1-9]')"
  echo "variables of the container: " $(busybox grep -o '"GREETING=[a-z]*"' $config)
  echo "own variables: ${COLOUR-none} ${EMPTY-none}"
  echo "user: $(busybox id -u):$(busybox id -g)"
  echo "directory: $(pwd -P | busybox sed "s|^$bundle|BUNDLE|")"
  echo "hostname: $(busybox hostname | busybox sed 's/^[a-z0-9-]*-host$/POD/')"
  echo "root:" $(busybox ls "$root")
  [ $0 = createContainer ] && (cd "$root" && echo "mounts:" dev/nul* dev/pts/*)
  echo "left by others:" $(busybox ls "$root/tmp")
} >>$2
"#;

/// What a hook does to the container after it has looked. `$1` is the hook's name.
const DEEDS: [&str; 9] = [
    "true",
    r#"echo $1 >"$root/tmp/$1""#,
    r#"busybox mkdir -m 710 "$root/tmp/$1""#,
    r#"busybox ln -s /etc/passwd "$root/tmp/$1""#,
    r#"busybox touch "$root/tmp/$1"; busybox chown 33:40 "$root/tmp/$1""#,
    r#"busybox rm -f "$root/etc/group""#,
    "echo to stdout; echo to stderr >&2",
    "echo the hook refuses >&2; exit 3",
    r#"busybox mknod -m 666 "$root/tmp/$1" c 1 3"#,
];

/// These need the container's mounts, which runc shows only to `createContainer` hooks.
const DEEDS_WITH_MOUNTS: [&str; 3] = [
    r#"busybox mkdir "$root/tmp/$1"; busybox mount -t tmpfs -o size=1m hook "$root/tmp/$1""#,
    r#"busybox touch "$root/tmp/$1"; busybox mount --bind "$root/etc/passwd" "$root/tmp/$1""#,
    r#"busybox ln -s null "$root/dev/$1""#,
];

const REPORT: &str =
    "cd /tmp; for file in * /dev/hook-*; do stat -c '%N %F %a %u:%g' $file; done 2>/dev/null
    ls /etc/group 2>&1; cat hook-* 2>/dev/null; awk '$2 ~ /^.tmp/ {print $2, $3}' /proc/mounts";

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// What the hooks have recorded, in the order in which they ran.
    seen: Vec<String>,
    container: Container,
}

#[derive(Debug, PartialEq, Eq)]
enum Container {
    Ran { report: String },
    Refused { quotes_the_hook: bool },
}

#[test]
fn generated_hooks_run_as_under_runc() {
    let first_seed = std::env::var("KONTIKI_SEED").map_or(0, |seed| seed.parse().unwrap());

    on_a_node(move |mut node| async move {
        let mut containers_run = 0;
        for seed in first_seed..first_seed + CASES {
            let expected = outcome(&mut node, seed, Some(runc())).await;
            let found = outcome(&mut node, seed, None).await;

            assert!(
                !expected.seen.is_empty(),
                "KONTIKI_SEED={seed}: no hook ran"
            );
            assert_eq!(found, expected, "KONTIKI_SEED={seed}");
            containers_run += u64::from(matches!(found.container, Container::Ran { .. }));
        }
        assert!(
            containers_run > CASES / 2,
            "most cases must start a container"
        );
    });
}

fn runc() -> PathBuf {
    let path = std::env::var_os("PATH").unwrap();
    let mut candidates = std::env::split_paths(&path).map(|directory| directory.join("runc"));
    candidates
        .find(|program| program.exists())
        .expect("runc is missing: apt-get install runc")
}

async fn outcome(node: &mut Node, seed: u64, oci_runtime: Option<PathBuf>) -> Outcome {
    let pod_uid = format!("hooks-{seed}-{}", u8::from(oci_runtime.is_some()));
    let record = node.directory.join(format!("{pod_uid}.seen"));
    let mut plan = node.shell(&pod_uid, REPORT);
    plan.annotations
        .insert("kontiki/hooks".to_owned(), hooks(seed, &record).to_string());
    node.create(SandboxPlan {
        oci_runtime,
        ..sandbox(&pod_uid)
    })
    .await;

    let container = match node.runtime.start_container(&pod_uid, plan).await {
        Ok(_) => {
            node.exit().await;
            Container::Ran {
                report: node.log(&pod_uid),
            }
        }
        Err(error) => Container::Refused {
            quotes_the_hook: error.to_string().contains("the hook refuses"),
        },
    };
    node.runtime.remove_sandbox(&pod_uid).await.unwrap();

    let seen = std::fs::read_to_string(record).unwrap_or_default();
    Outcome {
        seen: seen.lines().map(str::to_owned).collect(),
        container,
    }
}

/// One to three hooks, in CDI's format.
fn hooks(seed: u64, record: &Path) -> Value {
    let mut random = StdRng::seed_from_u64(seed);
    let count = random.random_range(1..=3);

    let hook = |number: u32| {
        let moment = *MOMENTS.choose(&mut random).unwrap();
        let deed = if moment == "createContainer" && random.random_bool(0.5) {
            DEEDS_WITH_MOUNTS.choose(&mut random).unwrap()
        } else {
            DEEDS.choose(&mut random).unwrap()
        };
        let argument = ["", "two words", "--flag=ü"].choose(&mut random).unwrap();
        let name = format!("hook-{number}");

        let script = format!("{LOOK}{deed}");
        let mut hook = json!({
            "hookName": moment,
            "path": "/bin/sh",
            "args": ["sh", "-c", script, moment, name, record, argument],
        });
        if random.random_bool(0.5) {
            hook["env"] = json!(["PATH=/bin:/usr/bin", "COLOUR=a=b", "EMPTY="]);
        }
        if random.random_bool(0.3) {
            hook["timeout"] = 10.into();
        }
        hook
    };
    (0..count).map(hook).collect()
}
