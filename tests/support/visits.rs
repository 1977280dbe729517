//! `examples/visits` on simulated machines, and a client that counts its failed requests.
//!
//! Each visit is a new connection to the Ingress, for which the web server looks up the database.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::dev::TIMEOUT;
use super::images::{busybox_image, image_of};
use super::machines::{KUBECONFIG, Machine};
use super::{client, text, wait_for};

const GUIDE: &str = include_str!("../../docs/guide/application.md");
const HOST: &str = "visits.example.com";
/// The time between two visits to a machine.
const PACE: Duration = Duration::from_millis(100);
/// Enough to reach each web server.
const VISITS_AWAITED: usize = 10;

/// The first block of commands below a heading of the guide, as a script.
pub fn commands(heading: &str) -> String {
    let (_, section) = GUIDE.split_once(&format!("## {heading}\n")).expect(heading);
    let (_, rest) = section.split_once("```sh\n").unwrap();
    let (block, _) = rest.split_once("```").unwrap();

    format!("set -eu; export KUBECONFIG={KUBECONFIG}\n{block}")
}

/// Deploys on a running cluster, as the guide says. The first machine keeps the certificate.
pub fn deploy(machines: &[Machine]) {
    deploy_in("default", machines);
}

/// For a cluster whose namespace `default` has a `web` of its own.
pub fn deploy_in(namespace: &str, machines: &[Machine]) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let redis = [("redis-server", client("redis-check-rdb"))];
    let images = [
        ("redis:7.2", image_of(dir, &["redis:7.2"], &redis)),
        ("busybox:1.37", busybox_image(dir)),
    ];
    for machine in machines {
        for (name, file) in &images {
            machine.succeed(&format!(
                "kontiki image import --name {name} '{}'",
                file.display()
            ));
        }
    }

    let examples = std::fs::canonicalize("examples").unwrap();
    machines[0].succeed(&format!("ln -sfn '{}' examples", examples.display()));
    machines[0].apply(&format!(
        "---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}"
    ));
    run_in(namespace, &machines[0], "Deploy");
}

pub fn remove_from(namespace: &str, machine: &Machine) {
    run_in(namespace, machine, "Remove");
}

fn run_in(namespace: &str, machine: &Machine, heading: &str) {
    let kubectl = format!("kubectl() {{ command kubectl --namespace {namespace} \"$@\"; }}");
    machine.succeed(&format!("{kubectl}\n{}", commands(heading)));
}

/// Visits each machine at a steady pace, until it is dropped.
pub struct Visitor {
    is_done: Arc<AtomicBool>,
    counts: Vec<Arc<AtomicUsize>>,
    threads: Vec<JoinHandle<Outcome>>,
}

#[derive(Default)]
struct Outcome {
    failures: Vec<String>,
    slowest: Duration,
}

impl Visitor {
    /// Waits first until each machine serves the site.
    pub fn start(machines: &[Machine]) -> Self {
        let mut visitor = Self {
            is_done: Arc::default(),
            counts: Vec::new(),
            threads: Vec::new(),
        };

        for machine in machines {
            let site = Site {
                address: machine.address.clone(),
                certificate: machines[0].home().join("tls.crt"),
            };
            wait_for(&format!("the site at {}", site.address), TIMEOUT, || {
                (0..VISITS_AWAITED).try_for_each(|_| site.visit()).ok()
            });

            let is_done = visitor.is_done.clone();
            let count = Arc::new(AtomicUsize::new(0));
            visitor.counts.push(count.clone());
            visitor.threads.push(std::thread::spawn(move || {
                site.keep_visiting(&is_done, &count)
            }));
        }
        visitor
    }

    /// Waits until each machine has had several more visits.
    pub fn await_visits(&self) {
        for count in &self.counts {
            let wanted = count.load(Ordering::Relaxed) + VISITS_AWAITED;
            wait_for("more visits", TIMEOUT, || {
                (count.load(Ordering::Relaxed) >= wanted).then_some(())
            });
        }
    }

    /// Returns a line with the number of visits and the slowest.
    #[track_caller]
    pub fn assert_none_failed(mut self) -> String {
        self.await_visits();
        self.is_done.store(true, Ordering::Relaxed);
        let outcomes: Vec<_> = self
            .threads
            .drain(..)
            .map(|it| it.join().unwrap())
            .collect();

        let failures: Vec<_> = outcomes.iter().flat_map(|it| &it.failures).collect();
        assert!(failures.is_empty(), "{failures:#?}");

        let visits: usize = self
            .counts
            .iter()
            .map(|it| it.load(Ordering::Relaxed))
            .sum();
        let slowest = outcomes.iter().map(|it| it.slowest).max().unwrap();
        format!("none of {visits} visits has failed; the slowest took {slowest:.2?}")
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
    }
}

struct Site {
    address: String,
    certificate: PathBuf,
}

impl Site {
    fn keep_visiting(&self, is_done: &AtomicBool, count: &AtomicUsize) -> Outcome {
        let mut outcome = Outcome::default();
        while !is_done.load(Ordering::Relaxed) {
            let started = Instant::now();
            outcome.failures.extend(self.visit().err());
            outcome.slowest = outcome.slowest.max(started.elapsed());

            count.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(PACE.saturating_sub(started.elapsed()));
        }
        outcome
    }

    fn visit(&self) -> Result<(), String> {
        let output = Command::new("curl")
            .args([
                "--silent",
                "--show-error",
                "--noproxy",
                "*",
                "--max-time",
                "20",
            ])
            .args(["--resolve", &format!("{HOST}:443:{}", self.address)])
            .arg("--cacert")
            .arg(&self.certificate)
            .arg(format!("https://{HOST}"))
            .output()
            .unwrap();

        let answer = text(&output.stdout) + &text(&output.stderr);
        if answer.starts_with("Visit ") {
            return Ok(());
        }
        let now = k8s_openapi::jiff::Timestamp::now();
        Err(format!("{now:.2} {}: {}", self.address, answer.trim()))
    }
}
