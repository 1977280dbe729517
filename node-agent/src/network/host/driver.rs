//! Waits for other programs to change the machine's network, and repairs what pods need.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::IpAddr;

use kontiki_rules::network::Networks;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::Damage;
use super::changes::Changed;
use crate::config::{AgentConfig, Mode};
use crate::limits::{HOST_POLL_INTERVAL, HOST_SETTLE_TIME};
use crate::network::routes::kernel::{self, pod_mtu};
use crate::runtime::Runtime;
use crate::runtime::network::firewall::{base_chains, obstacle};
use crate::runtime::network::iptables::Filter;
use crate::runtime::network::netlink::Notices;

/// Why the host's firewall drops packets of pods, with the remedy.
pub(crate) type Obstacle = Option<String>;

pub(crate) struct Host {
    machine: Machine,
    /// `None` if the kernel has no nf_tables.
    rule_notices: Option<Notices>,
    link_notices: Option<Notices>,
    rules: watch::Sender<()>,
    links: watch::Sender<()>,
}

/// What a repair on another thread needs.
#[derive(Clone)]
struct Machine {
    runtime: Runtime,
    bridge: String,
    mode: Mode,
    address: IpAddr,
}

impl Host {
    /// Call it before anything is written, so that no change is missed.
    pub(crate) fn watch(config: &AgentConfig, runtime: Runtime) -> (Self, Damage) {
        let subscribed = |notices: io::Result<Notices>| {
            notices
                .inspect_err(|error| tracing::warn!(%error, "cannot notice other programs' changes of the network"))
                .ok()
        };
        let host = Self {
            machine: Machine {
                runtime,
                bridge: config.bridge.clone(),
                mode: config.network,
                address: config.address,
            },
            rule_notices: subscribed(Notices::of_rules()),
            link_notices: subscribed(Notices::of_links()),
            rules: watch::Sender::new(()),
            links: watch::Sender::new(()),
        };

        let damage = Damage {
            rules: host.rules.subscribe(),
            links: host.links.subscribe(),
        };
        (host, damage)
    }

    /// Call it before the first pod starts.
    pub(crate) fn choose_mtu(&self, pods: Networks) {
        if let Err(error) = self.machine.choose_mtu(pods) {
            tracing::warn!(%error, "cannot read the MTU of the machine's uplink");
        }
    }

    /// Never returns.
    pub(crate) async fn keep(mut self, pods: Networks, found: &watch::Sender<Obstacle>) {
        let mut changed = Changed {
            firewall: true,
            links: true,
            own_rules: false,
        };
        let mut last_errors = Vec::new();
        loop {
            if changed.own_rules {
                tracing::warn!(
                    "another program has changed the agent's nf_tables rules: restoring them"
                );
                self.rules.send_replace(());
            }

            let machine = self.machine.clone();
            let repair = crate::io::spawn_blocking(move || machine.repair(changed, pods)).await;
            let Repair {
                errors,
                obstacle,
                failed,
            } = repair.expect("invariant: a repair does not panic");
            if changed.links {
                self.links.send_replace(());
            }

            // An error that lasts is logged once, not at each retry.
            for error in errors.iter().filter(|error| !last_errors.contains(*error)) {
                tracing::warn!(
                    error,
                    "cannot keep the machine's network fit for pods, retrying"
                );
            }
            last_errors = errors;

            if let Some(obstacle) = obstacle.filter(|obstacle| *obstacle != *found.borrow()) {
                obstacle
                    .iter()
                    .for_each(|obstacle| tracing::warn!("{obstacle}"));
                found.send_replace(obstacle);
            }
            changed = self.next_changes(failed).await;
        }
    }

    /// Adds to `changed` until it is time to poll, or until a burst of changes has had time to end.
    async fn next_changes(&mut self, mut changed: Changed) -> Changed {
        let mut deadline = Instant::now() + HOST_POLL_INTERVAL;
        let before = changed;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(deadline) => return changed,
                Some(messages) = next(&mut self.rule_notices) => match messages {
                    Some(all) => all.for_each(|(kind, one)| changed.add_rule_change(kind, one, &self.machine.bridge)),
                    None => (changed.own_rules, changed.firewall) = (true, true),
                },
                Some(messages) = next(&mut self.link_notices) => match messages {
                    Some(all) => all.for_each(|(kind, one)| changed.add_link_change(kind, one, self.machine.address)),
                    None => changed.links = true,
                },
            }
            // Until its tables are back, Services and isolated pods get no packets.
            if changed.own_rules {
                return changed;
            }
            if changed != before {
                deadline = deadline.min(Instant::now() + HOST_SETTLE_TIME);
            }
        }
    }
}

/// `None` without a subscription, `Some(None)` if notifications were lost.
async fn next(notices: &mut Option<Notices>) -> Option<Option<impl Iterator<Item = (u16, &[u8])>>> {
    Some(notices.as_mut()?.next().await)
}

#[derive(Default)]
struct Repair {
    errors: Vec<String>,
    /// `None` if the firewall was not examined.
    obstacle: Option<Obstacle>,
    /// What to try again.
    failed: Changed,
}

impl Machine {
    fn choose_mtu(&self, pods: Networks) -> io::Result<()> {
        let mtu = pod_mtu(self.mode, self.address, pods)?;
        if self.runtime.network().set_mtu(mtu) != mtu {
            tracing::info!(mtu, "the MTU of new pods follows the uplink's");
        }
        Ok(())
    }

    /// Sysctls and legacy iptables have no notifications, so they are always checked.
    fn repair(&self, changed: Changed, pods: Networks) -> Repair {
        let network = self.runtime.network();
        let mut repair = Repair::default();
        let mut fails = |what: &str, result: io::Result<()>| {
            result
                .inspect_err(|error| repair.errors.push(format!("{what}: {error}")))
                .is_err()
        };

        let own_rules = changed.own_rules && fails("boundary rules", network.repair_rules());
        let links = changed.links || network.is_isolation_outdated();
        let links = links
            && fails(
                "links",
                network.repair_links().and_then(|()| self.choose_mtu(pods)),
            );

        fails(
            "sysctls",
            network
                .repair_sysctls()
                .and_then(|()| kernel::repair_sysctls(&self.bridge)),
        );

        let families: Vec<_> = pods.iter().map(|range| range.family()).collect();
        // Without nf_tables, there are no chains.
        let mut chains = if changed.firewall {
            base_chains().unwrap_or_default()
        } else {
            Vec::new()
        };
        chains.retain(|chain| chain.sees(&families));

        let mut firewall = false;
        for filter in Filter::all(&chains)
            .into_iter()
            .filter(|filter| families.contains(&filter.family))
        {
            if fails("iptables", filter.admit(&self.bridge)) {
                // It may have lost a race with the program that is changing the table.
                firewall = true;
            } else {
                // These chains now accept pod traffic, so they are no obstacle.
                chains.retain(|chain| chain.filter() != Some(filter));
            }
        }

        if changed.firewall {
            // With CNI plugins, the interfaces of pods are not the agent's.
            let found = if self.mode == Mode::Cni {
                Ok(None)
            } else {
                obstacle(&chains, &self.bridge)
            };
            firewall |= fails("firewall", found.map(|found| repair.obstacle = Some(found)));
        }

        repair.failed = Changed {
            own_rules,
            firewall,
            links,
        };
        repair
    }
}
