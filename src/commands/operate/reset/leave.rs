//! Takes a running server out of its cluster before it is deleted. Otherwise it would go on
//! counting for the quorum.

use std::path::Path;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::local;
use kontiki_admin::text::print;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_store::ids::MemberId;
use kontiki_store::member::member_file;
use kube::api::{Api, DeleteParams};

use crate::commands::inspect::status::report::{Member, Quorum};
use crate::commands::inspect::status::survey::{Access, Answer};
use crate::commands::operate::member;

pub struct Leaving {
    server: local::Server,
    member: Member,
    node: Option<String>,
}

impl Leaving {
    /// `None` unless the server runs in a cluster of several that has a quorum.
    pub async fn prepare(data_dir: &Path, node: Option<&str>) -> Result<Option<Self>> {
        let server = local::Server {
            data_dir: data_dir.to_owned(),
        };
        let survey = async {
            local::holder(data_dir)?;
            let asked = Access::of(server.clone()).members().await.ok()?;
            // A cluster that a restore has left behind needs no quorum any more.
            if asked
                .iter()
                .any(|one| matches!(one.answer, Answer::Restored))
            {
                return None;
            }

            let members = Member::all(&asked);
            let status = MaintenanceClient::new(server.store().await.ok()?)
                .status(pb::StatusRequest {})
                .await
                .ok()?;
            let id = MemberId(status.into_inner().header?.member_id).to_string();
            let own = members.iter().position(|member| member.id == id)?;

            // A stall may pass, so the cluster still needs this server: the plan refuses.
            let quorum = Quorum::of(&members);
            (members.len() > 1 && (quorum.has_quorum || quorum.is_stalled()))
                .then_some((members, own))
        };

        let Some((mut members, own)) = survey.await else {
            return Ok(None);
        };
        // The others are learners, and the only voter cannot leave.
        if members[own].is_voter && Quorum::of(&members).voters == 1 {
            return Ok(None);
        }
        member::plan(&members, &members[own]).context("nothing was changed")?;

        Ok(Some(Self {
            server,
            member: members.swap_remove(own),
            node: node.map(str::to_owned),
        }))
    }

    pub fn plan(&self) -> String {
        let node = self
            .node
            .as_ref()
            .map(|node| format!(" and the Node {node}"))
            .unwrap_or_default();
        format!(
            "Remove the server {}{node} from the cluster",
            self.member.label()
        )
    }

    pub async fn leave(&self) -> Result<()> {
        print("Leaving the cluster\n");
        if let Some(node) = &self.node {
            match Api::<Node>::all(self.server.api().await?)
                .delete(node, &DeleteParams::default())
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                deleted => drop(deleted.with_context(|| format!("cannot delete the Node {node}"))?),
            }
        }
        member::remove(&self.server, &self.member).await
    }
}

/// What it means to delete a server that does not leave its cluster.
pub fn consequence(data_dir: &Path) -> String {
    match member_file::load(&data_dir.join("member")).ok().flatten().map_or(0, |list| list.members.len()) {
        1 => "DELETE THE CLUSTER, of which this is the only server".to_owned(),
        _ => "Tell no other server: if the cluster still lists this one, run `kontiki member remove NAME` there"
            .to_owned(),
    }
}
