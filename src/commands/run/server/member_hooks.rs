//! What the control plane of a server takes from its member, besides the store's API: removals,
//! metrics and status.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::local;
use kontiki_control::apiserver::revocation::records;
use kontiki_control::server::Running;
use kontiki_control::storage::{Storage, StoreFailure};
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::member::Member;

use crate::commands::inspect::status::report::Report;
use crate::commands::inspect::status::survey::Access;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// One scrape of the API's port then covers the whole server.
pub fn serve_metrics(control: &Running, member: &Member, config: &EdgeConfig) {
    let text = edge::metrics_text(member.clone(), config.clone());
    let prefixes = ["etcd_", "grpc_", "kontiki_"];
    control.add_metrics(move |page| page.add_families(&text(), &prefixes));
}

/// Gives `kontiki ui` the report of `kontiki status`, without the nodes, which it watches itself.
pub fn serve_status(control: &Running, data_dir: &Path) {
    let access = Access::of(local::Server {
        data_dir: data_dir.to_owned(),
    });
    control.set_survey(move || {
        let access = access.clone();
        Box::pin(async move {
            let members = access
                .members()
                .await
                .map_err(|error| format!("{error:#}"))?;
            let report = Report::new(&members, Ok(Vec::new()), None, Timestamp::now());
            serde_json::to_value(report).map_err(|error| error.to_string())
        })
    });
}

/// Revokes the `admin.kubeconfig` of each member that is removed, by whatever client. Never
/// returns.
///
/// Every server does so, since the leader may be the one that is removed.
pub async fn lock_out_removed(member: Member, storage: Storage) {
    let mut changes = member.reader().members_version();
    while let Err(failure) = records::readmit_member(&storage, member.status().id.0).await {
        retry(&failure).await;
    }

    let mut done = BTreeSet::new();
    loop {
        // Before reading, so that a removal during this pass triggers another.
        changes.mark_unchanged();
        let removed: Vec<_> = member
            .reader()
            .members()
            .removed()
            .filter(|id| !done.contains(id))
            .collect();
        for id in removed {
            while let Err(failure) = records::revoke_member(&storage, id.0).await {
                retry(&failure).await;
            }
            done.insert(id);
        }

        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn retry(failure: &StoreFailure) {
    tracing::debug!(%failure, "cannot record which members are removed, retrying");
    tokio::time::sleep(RETRY_INTERVAL).await;
}
