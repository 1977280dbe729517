//! Generated certificates and signing requests mean the same here as to Go and to Kubernetes. CI
//! runs one round; `cargo xtask identity-test` runs more.
//!
//! xtask: guard, uses go-comparisons kube-apiserver

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use kontiki_tls::user::User;
use kontiki_tls::x509::Certificate;
use kontiki_tls::{Owner, Purpose, Roots};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::Deserialize;

use super::clients;
use crate::support::dev::Dev;
use crate::support::{succeed, text};

fn generator(mode: &str) -> Command {
    let setting = |name| std::env::var(name).unwrap_or_else(|_| "0".to_owned());

    let mut command = Command::new(clients().join("identities"));
    command.args([mode, &setting("KONTIKI_SEED"), &setting("KONTIKI_MINUTES")]);
    command
}

/// A chain, and what Go makes of it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Chain {
    seed: u64,
    roots: String,
    /// The leaf is the first.
    presented: String,
    now: u64,
    /// Whether it has something that the manual lists as refused.
    is_unusual: bool,
    /// Why it is refused, or empty.
    as_server: String,
    as_client: String,
    common_name: String,
    organizations: Vec<String>,
    covered_hosts: Vec<String>,
    other_hosts: Vec<String>,
}

impl Chain {
    /// Returns whether it is trusted for any purpose.
    fn compare(&self) -> bool {
        let presented = CertificateDer::pem_slice_iter(self.presented.as_bytes());
        let presented: Vec<_> = presented.map(Result::unwrap).collect();
        let (leaf, intermediates) = presented.split_first().unwrap();
        let roots = Roots::from_pem(self.roots.as_bytes()).unwrap_or_default();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(self.now));

        let mut is_trusted = false;
        for (purpose, refusal) in [
            (Purpose::Server, &self.as_server),
            (Purpose::Client, &self.as_client),
        ] {
            let verdict = roots.verify(leaf, intermediates, purpose, now);
            let is_listed = self.is_unusual && verdict.is_err();
            assert!(
                verdict.is_ok() == refusal.is_empty() || is_listed,
                "KONTIKI_SEED={}: {purpose:?}: {verdict:?}, but Go says {refusal:?}\n{}{}",
                self.seed,
                self.presented,
                self.roots
            );
            is_trusted |= verdict.is_ok();
        }

        if is_trusted {
            self.compare_names(leaf);
        }
        is_trusted
    }

    fn compare_names(&self, leaf: &CertificateDer<'_>) {
        let owner = Owner::of(leaf).unwrap();
        assert_eq!(owner.common_name, self.common_name, "{self:?}");
        for host in &self.covered_hosts {
            assert!(owner.is_for(host), "{host}: {owner:?}, {self:?}");
        }
        for host in &self.other_hosts {
            assert!(!owner.is_for(host), "{host}: {owner:?}, {self:?}");
        }

        let expected = (!self.common_name.is_empty()).then(|| User {
            name: self.common_name.clone(),
            groups: self.organizations.clone(),
        });
        let user = User::of(&Certificate::parse(leaf).unwrap());
        assert_eq!(user.ok(), expected, "{self:?}");
    }
}

#[test]
fn generated_chains_are_trusted_and_read_as_by_go() {
    let mut generator = generator("chains").stdout(Stdio::piped()).spawn().unwrap();

    let mut trusted = 0;
    let mut refused = 0;
    for line in BufReader::new(generator.stdout.take().unwrap()).lines() {
        let chain: Chain = serde_json::from_str(&line.unwrap()).unwrap();
        if chain.compare() {
            trusted += 1
        } else {
            refused += 1
        }
    }

    assert!(generator.wait().unwrap().success());
    println!("{trusted} trusted, {refused} refused");
    assert!(trusted > 1000 && refused > 1000);
}

#[test]
fn generated_requests_are_approved_and_signed_as_by_kubernetes() {
    let upstream = std::env::var_os("KONTIKI_KUBERNETES").expect("xtask sets KONTIKI_KUBERNETES");
    let mut dev = Dev::start(1, 0);

    let mut command = generator("requests");
    command.arg(dev.kubeconfig()).arg(upstream);
    let output = succeed(command.arg(dev.dir.path()));

    // A disagreement would be a line of its own.
    expect_test::expect![[r#"
        seen: approved automatically
        seen: failed
        seen: logged in
        seen: not created
        seen: refused only here
        seen: signed
    "#]]
    .assert_eq(&text(&output.stdout));
    dev.stop();
}
