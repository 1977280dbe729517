//! Finds out which members of a server serve, before and between the loads.
//!
//! A load on two of three members measures another cluster, and its reader has to learn that. The
//! endpoints of missing members are dropped, because every connection would wait for them again.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_rules::text::escaped;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Server;
use crate::connection::{RETRY_PAUSE, is_outage};
use crate::scrape::Scrape;

/// The wait for the first member that serves. It is longer than an election with default settings.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(7);
/// The wait for the other members after that.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(3);
/// A read that went to a leader which has since failed may never end.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// What sets a server apart in a comparison, besides its program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The voters of the cluster.
    pub members: usize,
    /// The voters that no roll call has missed.
    pub serving: usize,
    /// Whether the clients use TLS.
    pub tls: bool,
}

/// What one endpoint has answered so far.
#[derive(Default)]
struct Answer {
    id: Option<u64>,
    /// The members, as this one knows them.
    members: Vec<pb::Member>,
    /// Whether it has answered a linearizable read, which takes a quorum.
    serves: bool,
    error: Option<anyhow::Error>,
}

impl Server {
    /// Notes the layout and the missing members in the description.
    ///
    /// # Errors
    /// When no member serves.
    pub(crate) async fn call_roll(&mut self) -> Result<()> {
        let mut answers = self.ask_all().await;
        let Some(listing) = answers
            .iter()
            .filter(|it| it.id.is_some())
            .max_by_key(|it| it.serves)
        else {
            let error = answers.remove(0).error;
            let error = error.unwrap_or_else(|| anyhow!("no response in time"));
            bail!("{}: {error:#}", self.description.endpoints[0]);
        };
        let voters: Vec<&pb::Member> = listing.members.iter().filter(|it| !it.is_learner).collect();
        if !listing.serves {
            bail!("{}", self.without_quorum(&voters, &answers));
        }

        let given = self.description.endpoints.clone();
        let unserved = given
            .iter()
            .zip(&answers)
            .filter(|(_, answer)| !answer.serves);
        let unserved: Vec<&String> = unserved.map(|(url, _)| url).collect();
        // The endpoints of members that the benchmark has started are indexed like those members.
        if self.members.is_empty() {
            self.description
                .endpoints
                .retain(|url| !unserved.contains(&url));
        }

        let mut missing = self.missing_voters(&voters, &answers, &unserved).await;
        let serving = voters.len() - missing.len();
        if missing.len() < unserved.len() {
            let is_advertised =
                |url: &String| voters.iter().any(|it| it.client_ur_ls.contains(url));
            missing.extend(
                unserved
                    .into_iter()
                    .filter(|url| !is_advertised(url))
                    .cloned(),
            );
        }

        let description = &mut self.description;
        missing.retain(|name| !description.missing.contains(name));
        description.missing.extend(missing);
        description.layout = Some(Layout {
            members: voters.len(),
            serving: description
                .layout
                .map_or(serving, |before| before.serving.min(serving)),
            tls: self.access.uses_tls(&description.endpoints[0]),
        });
        Ok(())
    }

    async fn ask_all(&self) -> Vec<Answer> {
        let endpoints = &self.description.endpoints;
        let mut answers: Vec<Answer> = endpoints.iter().map(|_| Answer::default()).collect();

        let mut asking = FuturesUnordered::new();
        for (member, answer) in answers.iter_mut().enumerate() {
            asking.push(async move {
                answer.error = self.ask(member, answer).await.err();
                answer.serves
            });
        }

        let mut deadline = Instant::now() + QUORUM_TIMEOUT;
        let mut has_quorum = false;
        while let Ok(Some(serves)) = timeout_at(deadline, asking.next()).await {
            if serves && !has_quorum {
                has_quorum = true;
                deadline = Instant::now() + STRAGGLER_TIMEOUT;
            }
        }
        drop(asking);
        answers
    }

    /// Fills in the answer step by step, because the caller may stop waiting at any of them.
    async fn ask(&self, member: usize, answer: &mut Answer) -> Result<()> {
        let connection = self.connect_to(member).await?;
        let status = MaintenanceClient::new(connection.clone())
            .status(pb::StatusRequest {})
            .await;
        let status = status
            .map_err(|status| anyhow!("{}", status.message()))?
            .into_inner();

        let list = pb::MemberListRequest {
            linearizable: false,
        };
        let list = ClusterClient::new(connection.clone())
            .member_list(list)
            .await;
        answer.members = list
            .map(|list| list.into_inner().members)
            .unwrap_or_default();
        answer.id = status.header.map(|header| header.member_id);
        ensure!(!status.is_learner, "it is a learner");

        let mut kv = KvClient::new(connection);
        while !answer.serves {
            let get = pb::RangeRequest {
                key: "bench".into(),
                ..Default::default()
            };
            match timeout(READ_TIMEOUT, kv.range(get)).await {
                Ok(Err(status)) if is_outage(&status) => sleep(RETRY_PAUSE).await,
                // A missing permission is for the loads to report.
                Ok(_) => answer.serves = true,
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Names the voters that do not serve. Where the benchmark has no endpoint of a voter, it goes
    /// by what the other members know.
    async fn missing_voters(
        &self,
        voters: &[&pb::Member],
        answers: &[Answer],
        unserved: &[&String],
    ) -> Vec<String> {
        let serves = |id| answers.iter().any(|it| it.serves && it.id == Some(id));
        let silent: Vec<&pb::Member> = voters.iter().copied().filter(|it| !serves(it.id)).collect();
        let is_missing = |voter: &pb::Member| {
            // Then every silent voter has one of these endpoints, under whatever name.
            silent.len() <= unserved.len()
                || unserved.iter().any(|url| voter.client_ur_ls.contains(url))
                || self.description.missing.contains(&name(voter))
        };

        let unasked = silent.iter().filter(|voter| !is_missing(voter));
        let unheard = self
            .unheard_of(unasked.map(|voter| voter.id).collect())
            .await;
        let missing = silent
            .iter()
            .filter(|voter| is_missing(voter) || unheard.contains(&voter.id));
        missing.map(|voter| name(voter)).collect()
    }

    /// Returns those of the `peers` that no member with an endpoint is in touch with. Without
    /// metrics, that is none.
    async fn unheard_of(&self, mut peers: BTreeSet<u64>) -> BTreeSet<u64> {
        if peers.is_empty() {
            return peers;
        }

        let before = self.scrape().await;
        let scrapes = || before.iter().flatten();
        // etcd probes its peers too rarely to wait for, but it hangs up on one that is silent.
        if scrapes().all(|scrape| scrape.kontiki_build().is_none()) {
            let active: BTreeSet<u64> = scrapes().flat_map(Scrape::active_peers).collect();
            peers.retain(|peer| !active.is_empty() && !active.contains(peer));
            return peers;
        }

        // Kontiki stays connected to a frozen peer, but probes every peer once a second.
        let deadline = Instant::now() + STRAGGLER_TIMEOUT;
        while !peers.is_empty() && Instant::now() < deadline {
            sleep(PROBE_POLL_INTERVAL).await;
            for (before, now) in before.iter().zip(self.scrape().await) {
                if let Some((before, now)) = before.as_ref().zip(now) {
                    let gained = now.since(before);
                    peers.retain(|peer| gained.round_trips_to(*peer).is_none());
                }
            }
        }
        peers
    }

    fn without_quorum(&self, voters: &[&pb::Member], answers: &[Answer]) -> String {
        let has_answered = |voter: &&&pb::Member| answers.iter().any(|it| it.id == Some(voter.id));
        let answering: Vec<String> = voters
            .iter()
            .filter(has_answered)
            .map(|it| name(it))
            .collect();
        let place = self.description.endpoints.join(",");
        let place = self.description.found_as.as_ref().unwrap_or(&place);

        if answering.is_empty() {
            return format!("no voter answers at {place}: name the endpoint of one");
        }
        format!(
            "{place} has no quorum: it served no linearizable read in {} s; of its {} members, the \
             benchmark has reached {}",
            QUORUM_TIMEOUT.as_secs(),
            voters.len(),
            answering.join(", ")
        )
    }
}

fn name(member: &pb::Member) -> String {
    match &*member.name {
        "" => format!("{:x}", member.id),
        name => escaped(name).to_string(),
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            members,
            serving,
            tls,
        } = *self;
        if serving < members {
            write!(f, "{serving} of ")?;
        }

        let plural = if members == 1 { "" } else { "s" };
        let security = if tls { "with" } else { "without" };
        write!(f, "{members} member{plural} {security} TLS")
    }
}
