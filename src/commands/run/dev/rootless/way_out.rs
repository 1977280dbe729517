//! Connects a rootless cluster's network namespace to the machine's network, through slirp4netns or
//! pasta. Both turn its packets into ordinary sockets of the user, and neither leads to the
//! machine's loopback interface.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};

use super::gate::Gated;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Where both relay DNS to the machine's resolver, which may be on loopback.
const RESOLVER: &str = "10.0.2.3";

/// The helpers that are installed, with the faster first.
pub struct Helpers(Vec<Gated>);

/// The uplink's helper ends when this is dropped.
pub struct Uplink {
    _helper: Gated,
}

/// Call before entering the namespaces.
pub fn prepare() -> Helpers {
    let pid = std::process::id();
    let pasta = format!(
        "--foreground --pid /dev/stdout --config-net --quiet --no-map-gw -t none -u none -T none -U none \
         --dns-forward {RESOLVER} {pid}"
    );
    let slirp = format!("--configure --mtu=65520 --disable-host-loopback --ready-fd=1 {pid} tap0");

    let helpers = [("pasta", pasta), ("slirp4netns", slirp)].map(|(program, line)| {
        Gated::spawn_service(
            program,
            &line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
        )
    });
    Helpers(helpers.into_iter().flatten().collect())
}

impl Helpers {
    /// Uses the first that works: pasta needs a default route. `run_dir` takes the namespace's
    /// resolver configuration.
    pub fn start(self, run_dir: &Path) -> Result<Uplink> {
        let mut started = Err(anyhow!("install pasta or slirp4netns"));
        for helper in self.0 {
            started = started.or_else(|_| await_ready(helper));
        }
        let helper = started?;

        use_resolver(run_dir).with_context(|| format!("cannot replace {RESOLV_CONF}"))?;
        Ok(Uplink { _helper: helper })
    }
}

/// Once ready, pasta writes its process id, and slirp4netns a `1`.
fn await_ready(mut helper: Gated) -> Result<Gated> {
    let output = helper.release()?.stdout.as_mut().context("no output")?;
    let mut first = [0];
    if output.read(&mut first)? == 1 && first[0].is_ascii_digit() {
        return Ok(helper);
    }

    helper.finish()?;
    bail!("the helper has ended")
}

/// Keeps the machine's search domains and options.
fn use_resolver(run_dir: &Path) -> Result<()> {
    let of_machine = std::fs::read_to_string(RESOLV_CONF)?;
    let kept = of_machine
        .lines()
        .filter(|line| !line.trim_start().starts_with("nameserver"));
    let lines = kept.collect::<Vec<_>>().join("\n");

    let own = run_dir.join("resolv.conf");
    std::fs::write(&own, format!("nameserver {RESOLVER}\n{lines}\n"))?;
    Ok(rustix::mount::mount_bind(own, RESOLV_CONF)?)
}
