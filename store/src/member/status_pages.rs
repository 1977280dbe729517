//! Contents of the peer port's pages: `/members` and `/version` in etcd's format, and Kontiki's
//! `/status`.

use std::sync::Arc;

use http::header::{CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Response};
use kontiki_api::etcdserverpb as pb;
use parking_lot::Mutex;
use serde::Serialize;

use super::replica::Replica;
use super::rollback::Rollback;
use super::standstill::Standstill;
use super::usage::UsageSurvey;
use super::{OVERVIEW_PATH, Overview, alarms, member_list, quota};
use crate::version::version_json;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A member in `/members`. Like etcd, omits empty fields except for the peer URLs.
#[derive(Serialize)]
struct Listed<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

impl<'a> Listed<'a> {
    fn of(member: &'a pb::Member) -> Self {
        let pb::Member {
            id,
            name,
            peer_ur_ls,
            client_ur_ls,
            is_learner,
        } = member;
        Self {
            id: *id,
            peer_urls: peer_ur_ls,
            is_learner: *is_learner,
            name,
            client_urls: client_ur_ls,
        }
    }
}

pub(super) struct StatusPages {
    replica: Arc<Replica>,
    rollback: Arc<Rollback>,
    usage: Arc<UsageSurvey>,
    standstill: Arc<Standstill>,
    note: Mutex<serde_json::Value>,
}

impl StatusPages {
    pub(super) fn new(
        replica: &Arc<Replica>,
        rollback: &Arc<Rollback>,
        usage: &Arc<UsageSurvey>,
        standstill: &Arc<Standstill>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            rollback: rollback.clone(),
            usage: usage.clone(),
            standstill: standstill.clone(),
            note: Mutex::default(),
        }
    }

    pub(super) fn page(&self, path: &str) -> Option<Response<String>> {
        let mut page = Response::new(match path {
            "/members" => self.members_json(),
            "/version" => version_json(
                self.replica
                    .reader
                    .agreed()
                    .cluster_version
                    .map(|version| version.to_string()),
            ),
            OVERVIEW_PATH => serde_json::to_string(&self.overview()).ok()?,
            _ => return None,
        });

        let headers = page.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if path == "/members" {
            let cluster = HeaderValue::from_str(&self.replica.config.cluster_id.to_string());
            headers.insert(CLUSTER_ID, cluster.expect("an id is a valid header value"));
        }
        Some(page)
    }

    fn members_json(&self) -> String {
        let table = self.replica.reader.members();
        let members: Vec<Listed<'_>> = table.iter().map(|(_, member)| Listed::of(member)).collect();
        let mut json = serde_json::to_string(&members).expect("encoding into memory cannot fail");
        json.push('\n');
        json
    }

    pub(super) fn overview(&self) -> Overview {
        let replica = &self.replica;
        let status = self.replica.status();
        let own_alarms = alarms::raised(&replica.reader.agreed())
            .into_iter()
            .filter(|alarm| alarm.member_id == status.id.0);

        Overview {
            id: status.id,
            cluster: status.cluster_id,
            leader: status.leader,
            term: Some(replica.leadership.borrow().term.0),
            committed: status.committed,
            applied: status.applied,
            disk_wait: replica.log.busy_for(),
            standstill: self.standstill.own(),
            is_rolled_back: self.rollback.is_recovering(),
            degraded_links: replica.links.degraded(),
            members: member_list::applied(replica).members,
            voters: replica.raft.state().membership.voter_ids().collect(),
            size_bytes: replica.reader.size().total,
            usage: self.usage.latest(),
            quota_bytes: quota::reported_bytes(&replica.config).try_into().ok(),
            alarms: own_alarms
                .map(|alarm| alarm.alarm().as_str_name().to_owned())
                .collect(),
            format: replica.format(),
            note: self.note.lock().clone(),
        }
    }

    pub(super) fn set_note(&self, note: serde_json::Value) {
        *self.note.lock() = note;
    }
}
