//! `kontiki member`: lists and removes the servers of a cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{local, net};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_store::error::StoreError;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use crate::commands::inspect::status::report::{Member, Quorum};
use crate::commands::inspect::status::survey::Access;
use crate::commands::inspect::status::{Format, text, volumes};

/// The store refuses a removal until the other members have caught up, and have been in contact for
/// some seconds.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const UNLABEL_TIMEOUT: Duration = Duration::from_secs(3);

/// `kontiki up` gives it to its node. Charts act on `control-plane`, often by avoiding such nodes,
/// and in a small cluster all nodes are servers.
pub const SERVER_ROLE_LABEL: &str = "node-role.kubernetes.io/server";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    intent: local::Intent,
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// List the servers and their state. Needs no quorum.
    List {
        /// Output format.
        #[arg(short, long, default_value = "text")]
        output: Format,
    },
    /// Remove a server from the cluster for good, whether it runs or not.
    Remove {
        /// Its name or ID, as shown by `kontiki member list`.
        member: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

pub fn run(arguments: &Arguments) -> Result<()> {
    if matches!(arguments.command, Command::Remove { .. }) {
        arguments.intent.check(&arguments.access.server)?;
    }

    net::current_thread()?.block_on(async {
        let members = Member::all(&arguments.access.members().await?);
        match &arguments.command {
            Command::List {
                output: Format::Text,
            } => print(text::members(&members)),
            Command::List {
                output: Format::Json,
            } => print(format!("{}\n", serde_json::to_string_pretty(&members)?)),
            Command::Remove { member, confirm } => {
                let member = find(&members, member)?;
                let plan = plan(&members, member)?;
                let api = arguments.access.server.api().await;
                confirm.ask(&(plan + &volumes::retirement_note(api, member.label()).await))?;
                // First, because a server that removes itself loses its API.
                let unlabelling = remove_role(&arguments.access.server, member.label());
                let _ = tokio::time::timeout(UNLABEL_TIMEOUT, unlabelling).await;
                remove(&arguments.access.server, member).await?;
                print(format!("{}\n", next_steps(member)));
            }
        }
        Ok(())
    })
}

fn find<'a>(members: &'a [Member], wanted: &str) -> Result<&'a Member> {
    let found = members.iter().find(|member| member.id == wanted);
    found
        .or_else(|| members.iter().find(|member| member.label() == wanted))
        .with_context(|| {
            let all: Vec<_> = members.iter().map(Member::label).collect();
            format!("no member {wanted}: the cluster has {}", all.join(", "))
        })
}

/// Says what the removal does, unless it cannot succeed.
pub fn plan(members: &[Member], member: &Member) -> Result<String> {
    let name = member.label();
    let quorum = Quorum::of(members);
    if quorum.is_stalled() {
        bail!("cannot remove {name} while servers stall: see `kontiki status`");
    }
    if !quorum.has_quorum {
        bail!(
            "cannot remove {name} without quorum: start the other servers, or run `kontiki recover` if they are lost"
        );
    }

    let voters = quorum.voters - usize::from(member.is_voter);
    let working = quorum.voters_working() - usize::from(member.counts_for_quorum());
    if voters == 0 {
        bail!("{name} is the only server: `kontiki reset` deletes its cluster");
    }
    if working <= voters / 2 {
        if let Some(stalled) = members
            .iter()
            .find(|other| other.is_voter && other.is_stalled)
        {
            bail!(
                "without {name} there is no quorum, since {} stalls: see `kontiki status`",
                stalled.label()
            );
        }

        let down = members
            .iter()
            .find(|other| other.is_voter && !other.is_up)
            .map_or("NAME", Member::label);
        bail!(
            "without {name} there is no quorum, since {down} is down: start it, or run `kontiki member remove {down}`"
        );
    }

    // A server gets its name once it has the log. The store would refuse too, but only after the
    // caller has changed the Node.
    let is_catching_up = |other: &&Member| other.is_up && other.name.is_empty();
    if member.is_voter
        && member.is_up
        && let Some(new) = members.iter().find(is_catching_up)
    {
        let new = new.label();
        bail!(
            "cannot remove {name} while the new server {new} catches up: wait until it has a name, or run `kontiki member remove {new}`"
        );
    }

    Ok(kontiki_rules::text::escaped(&format!(
        "Server {name} at {} leaves the cluster for good, and its copy of the data becomes useless. \
         Servers left: {voters}, of which {} may fail.",
        member.peer_urls.join(","),
        working - (voters / 2 + 1),
    ))
    .to_string())
}

/// Succeeds too if somebody else has removed the member meanwhile.
pub async fn remove(server: &local::Server, member: &Member) -> Result<()> {
    let request = pb::MemberRemoveRequest {
        id: u64::from_str_radix(&member.id, 16)?,
    };
    let mut cluster = ClusterClient::new(server.store().await?);
    let begun = Instant::now();

    loop {
        match cluster.member_remove(request).await {
            Ok(_) => return Ok(()),
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
            Err(status)
                if status.code() == tonic::Code::Unavailable
                    && begun.elapsed() < REMOVAL_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(status) => bail!(failure(member.label(), &status)),
        }
    }
}

fn failure(name: &str, status: &tonic::Status) -> String {
    let why = status.message();
    if why == StoreError::UnhealthyCluster.to_string() {
        format!(
            "cannot remove {name} while another server catches up, or is in contact only at times: \
             try again when `kontiki status` shows no learner and no lag"
        )
    } else if status.code() == tonic::Code::Unavailable {
        format!(
            "the removal of {name} is not confirmed ({why}), and the quorum may still need it: \
             keep it running, and see `kontiki status`"
        )
    } else {
        format!("cannot remove {name}: {why}; see `kontiki status`")
    }
}

/// Fails if the server has no node of its name, which is no reason to keep the server.
async fn remove_role(server: &local::Server, name: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"labels": {SERVER_ROLE_LABEL: null}}}));
    let nodes = Api::<Node>::all(server.api().await?);
    nodes.patch(name, &PatchParams::default(), &patch).await?;
    Ok(())
}

fn next_steps(member: &Member) -> String {
    let name = kontiki_rules::text::escaped(member.label());
    format!(
        "Removed {name}.
  If the machine ran pods and is gone:  kubectl delete node {name}
  Before it joins again, run on it:     kontiki reset --server
  It still has the cluster's keys. If it is in other hands:  kontiki rotate"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspect::status::report::MemberState;

    /// A capital letter is the leader. `-` marks a server that is down, `~` one that stalls, and
    /// `?` a new one that catches up.
    fn removal(servers: &str, name: &str) -> String {
        let member = |word: &str| Member {
            name: if word.ends_with('?') {
                String::new()
            } else {
                word[..1].to_lowercase()
            },
            id: word[..1].to_lowercase(),
            peer_urls: vec!["https://x".to_owned()],
            state: if word.starts_with(char::is_uppercase) {
                MemberState::Leader
            } else {
                MemberState::Follower
            },
            is_followed: false,
            silence: None,
            is_voter: !word.ends_with('?'),
            is_up: !word.ends_with('-'),
            is_stalled: word.ends_with('~'),
            lag: None,
            term: None,
            release: None,
            data_format: None,
            database_bytes: None,
            quota_bytes: None,
            usage: None,
        };
        let members = Vec::from_iter(servers.split(' ').map(member));
        find(&members, name)
            .and_then(|member| plan(&members, member))
            .unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn a_removal_that_would_cost_the_quorum_is_refused_with_the_remedy() {
        for (servers, name, expected) in [
            ("A b c-", "c", "Servers left: 2, of which 0 may fail"),
            ("A b c d", "a", "Servers left: 3, of which 1 may fail"),
            ("A b c-", "b", "run `kontiki member remove c`"),
            ("A b c- d?", "b", "run `kontiki member remove c`"),
            ("A b c d?", "b", "while the new server d catches up"),
            ("A b c- d?", "c", "Servers left: 2, of which 0 may fail"),
            ("A b c d?", "d", "Servers left: 3, of which 1 may fail"),
            ("A b- c-", "b", "run `kontiki recover`"),
            ("A b c~", "c", "Servers left: 2, of which 0 may fail"),
            ("A b c~", "b", "since c stalls"),
            ("A~ b c-", "c", "while servers stall"),
            ("A", "a", "a is the only server"),
            ("A b", "x", "no member x: the cluster has a, b"),
        ] {
            assert!(
                removal(servers, name).contains(expected),
                "{}",
                removal(servers, name)
            );
        }
    }

    #[test]
    fn a_removal_that_may_be_pending_is_told_from_a_refusal() {
        let told = |error: StoreError| failure("b", &error.into());

        assert!(told(StoreError::UnhealthyCluster).contains("while another server catches up"));
        assert!(told(StoreError::Timeout).contains("keep it running"));
        assert!(told(StoreError::NotEnoughStartedMembers).starts_with("cannot remove b: "));
    }
}
