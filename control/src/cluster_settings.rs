//! Flags that must be the same on all servers. They are kept in the store, and a server without
//! them adopts them.
//!
//! A server that joins with another value is refused. A member that restarts with one changes the
//! setting, and the others follow at their next start; only the IPv4 network of Services can never
//! change. A setting other than a network or the domain is forgotten when the server that gave it
//! starts without it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_kinds::catalog::{PodNetwork, Ranges};
use kontiki_rules::network::Networks;
use kontiki_schema::typed::networking_v1::ServiceCIDR;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::storage::{Storage, StoreFailure, Written};

pub const CLUSTER_DOMAIN: &str = "cluster-domain";
pub const DISABLE: &str = "disable";
pub const NODE_PORT_RANGE: &str = "service-node-port-range";
pub const POD_NETWORK: &str = "pod-network";
pub const SERVICE_NETWORK: &str = "service-network";

const KEY: &str = "/kontiki/settings";
/// Of the first server's start, in clusters that are older than [`KEY`].
const SERVICE_CIDR: &str = "/registry/servicecidrs/kubernetes";
const FIRST_NAMESPACE: &str = "/registry/namespaces/default";
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// Values in the command line's syntax, by the name of their flag.
pub type Flags = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    value: String,
    /// The server whose flag it is.
    server: String,
}

type Record = BTreeMap<String, Setting>;

/// What the store has. Without a record, it is empty and the revision is 0.
#[derive(Default)]
struct StoredRecord {
    record: Record,
    revision: i64,
}

/// A flag that contradicts the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "--{flag} {given} differs from the cluster's {stored}: leave the flag out, and this server adopts the cluster's"
)]
pub struct Conflict {
    flag: String,
    given: String,
    stored: String,
}

/// The text of networks in a flag.
pub fn text_of(networks: Networks) -> String {
    let texts: Vec<_> = networks.iter().map(|it| it.to_string()).collect();
    texts.join(",")
}

/// The cluster's settings, after those `given` to this `server` are stored. Waits for a store with
/// a leader.
///
/// # Errors
/// A [`Conflict`], or what `check` finds wrong with the result. Nothing is stored then.
pub async fn adopt(
    storage: &Storage,
    given: &Flags,
    server: &str,
    check: impl Fn(&Flags) -> Result<(), String>,
) -> Result<Flags, String> {
    let mut is_logged = false;
    loop {
        let read = read_with_implied(storage).await.inspect_err(|error| {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(%error, "waiting for the store to become available");
            }
        });
        let Ok((stored, implied)) = read else {
            storage.leave_current_endpoint();
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };

        let record = settle(&stored.record, given, &implied, server)
            .map_err(|conflict| conflict.to_string())?;
        let flags = flags_of(&record);
        check(&flags)?;
        if record == stored.record {
            return Ok(flags);
        }

        let value = serde_json::to_vec(&record).expect("strings serialize to JSON");
        match storage.update(KEY, value, stored.revision, &[], 0).await {
            Ok(Written::Done(_)) => conflicts(&stored.record, given).for_each(|Conflict { flag, given, stored }| {
                tracing::warn!("changed --{flag} from {stored} to {given}; other servers follow at their next start");
            }),
            // The next round reads what has been stored.
            Ok(_) | Err(StoreFailure::Unavailable(_) | StoreFailure::OutcomeUnknown(_) | StoreFailure::Overloaded) => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            // A full store must still get its API server, through which it is cleaned up.
            Err(error) => tracing::warn!(%error, "cannot store the cluster's settings"),
        }
        return Ok(flags);
    }
}

/// Warns once of each setting that another server has changed since this one has `adopted` it.
/// Never returns.
pub async fn report_changes(storage: Storage, adopted: Flags) {
    let mut reported = adopted.clone();
    loop {
        tokio::time::sleep(COMPARE_INTERVAL).await;
        let Ok(current) = current(&storage).await else {
            continue;
        };

        for change in changes(&adopted, &reported, &current) {
            tracing::warn!("{change}: restart it");
        }
        reported = current;
    }
}

fn changes(adopted: &Flags, reported: &Flags, current: &Flags) -> Vec<String> {
    let change = |flag: &String| {
        let [own, now, known] = [adopted, current, reported]
            .map(|flags| flags.get(flag).map_or("(none)", String::as_str));
        (now != own && now != known).then(|| {
            format!("this server runs with --{flag} {own}, but the cluster's is now {now}")
        })
    };

    let flags: BTreeSet<_> = adopted.keys().chain(current.keys()).collect();
    flags.into_iter().filter_map(change).collect()
}

/// What the next server that starts will adopt.
pub(crate) async fn current(storage: &Storage) -> Result<Flags, StoreFailure> {
    Ok(flags_of(&read(storage).await?.record))
}

fn flags_of(record: &Record) -> Flags {
    let flag = |(flag, setting): (&String, &Setting)| (flag.clone(), setting.value.clone());
    record.iter().map(flag).collect()
}

/// The first flag of a joining server that contradicts the cluster.
pub(crate) async fn conflict_of_joiner(
    storage: &Storage,
    given: &Flags,
) -> Result<Option<Conflict>, StoreFailure> {
    Ok(conflicts(&read(storage).await?.record, given).next())
}

async fn read(storage: &Storage) -> Result<StoredRecord, StoreFailure> {
    let Some(stored) = storage.get(KEY).await?.0 else {
        return Ok(StoredRecord::default());
    };
    Ok(StoredRecord {
        record: serde_json::from_slice(&stored.value).unwrap_or_default(),
        revision: stored.mod_revision,
    })
}

/// Reads the record. It also returns the networks that the cluster has without a record, which are
/// the defaults if the cluster is new.
async fn read_with_implied(storage: &Storage) -> Result<(StoredRecord, Flags), StoreFailure> {
    let stored = read(storage).await?;
    let find = async |key: &'static str| match storage.get(key).await {
        Err(error @ StoreFailure::Unavailable(_)) => Err(error),
        // After another failure the key counts as present, so that no default is imposed.
        Err(_) => Ok(Some(Value::Null)),
        Ok((found, _)) => {
            Ok(found.map(|found| serde_json::from_slice(&found.value).unwrap_or_default()))
        }
    };

    let mut implied = Flags::new();
    let published = find(SERVICE_CIDR).await?.unwrap_or_default();
    if let Value::Array(cidrs) = ServiceCIDR::of(&published).spec().cidrs().json() {
        let cidrs: Vec<_> = cidrs.iter().filter_map(Value::as_str).collect();
        implied.insert(SERVICE_NETWORK.to_owned(), cidrs.join(","));
    } else if find(FIRST_NAMESPACE).await?.is_none() {
        let services = text_of(Ranges::default().services);
        implied.insert(SERVICE_NETWORK.to_owned(), services);
        implied.insert(POD_NETWORK.to_owned(), text_of(PodNetwork::default().0));
    }
    Ok((stored, implied))
}

fn conflicts(record: &Record, given: &Flags) -> impl Iterator<Item = Conflict> {
    given.iter().filter_map(|(flag, given)| {
        let stored = record.get(flag).filter(|stored| stored.value != *given)?;
        Some(Conflict {
            flag: flag.clone(),
            given: given.clone(),
            stored: stored.value.clone(),
        })
    })
}

/// The record after a start of a member.
fn settle(
    stored: &Record,
    given: &Flags,
    implied: &Flags,
    server: &str,
) -> Result<Record, Conflict> {
    let moves_services = |conflict: &Conflict| {
        conflict.flag == SERVICE_NETWORK
            && conflict.given.split(',').next() != conflict.stored.split(',').next()
    };
    if let Some(conflict) = conflicts(stored, given).find(moves_services) {
        return Err(conflict);
    }

    let mut record = stored.clone();
    let is_network = |flag: &str| [CLUSTER_DOMAIN, POD_NETWORK, SERVICE_NETWORK].contains(&flag);
    record.retain(|flag, setting| {
        is_network(flag) || setting.server != server || given.contains_key(flag)
    });

    let setting = |value: &String| Setting {
        value: value.clone(),
        server: server.to_owned(),
    };
    for (flag, value) in given {
        // A server that repeats a value does not take the setting over.
        if record.get(flag).is_none_or(|stored| stored.value != *value) {
            record.insert(flag.clone(), setting(value));
        }
    }
    for (flag, value) in implied {
        record.entry(flag.clone()).or_insert_with(|| setting(value));
    }
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(text: &str) -> Flags {
        let pair = |word: &str| {
            word.split_once('=')
                .map(|(flag, value)| (flag.to_owned(), value.to_owned()))
        };
        text.split_whitespace().filter_map(pair).collect()
    }

    /// The settings after servers have started in this order with these flags.
    fn after(starts: &[(&str, &str)]) -> Result<String, String> {
        let mut record = Record::new();
        for (server, given) in starts {
            let implied = flags("service-network=default");
            record = settle(&record, &flags(given), &implied, server)
                .map_err(|conflict| conflict.to_string())?;
        }
        Ok(Vec::from_iter(
            record
                .iter()
                .map(|(flag, setting)| format!("{flag}={}", setting.value)),
        )
        .join(" "))
    }

    #[test]
    fn a_server_without_flags_adopts_those_of_the_first() {
        let first = "node-grace=9 service-network=x";
        assert_eq!(after(&[("a", first), ("b", "")]).unwrap(), first);
    }

    #[test]
    fn a_flag_that_is_taken_away_is_forgotten_unless_it_is_a_network() {
        let starts = [
            ("a", "node-grace=9 pod-network=p service-network=x"),
            ("b", ""),
            ("a", ""),
        ];
        assert_eq!(after(&starts).unwrap(), "pod-network=p service-network=x");
    }

    #[test]
    fn a_server_that_differs_from_the_cluster_says_so_once() {
        let (adopted, current) = (flags("node-grace=9"), flags("disable=dns node-grace=9"));
        assert_eq!(
            changes(&adopted, &adopted, &current),
            ["this server runs with --disable (none), but the cluster's is now dns"]
        );
        assert!(changes(&adopted, &current, &current).is_empty());
        assert!(changes(&adopted, &current, &adopted).is_empty());
    }

    #[test]
    fn a_member_changes_a_setting_but_does_not_move_services() {
        let starts = [
            ("a", "node-grace=9 service-network=x"),
            ("b", "node-grace=5 service-network=x,v6"),
        ];
        assert_eq!(after(&starts).unwrap(), "node-grace=5 service-network=x,v6");
        let refused = after(&[("a", ""), ("a", "service-network=y")]).unwrap_err();
        assert!(
            refused.starts_with("--service-network y differs from the cluster's default"),
            "{refused}"
        );
    }
}
