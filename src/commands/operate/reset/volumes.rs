//! Describes the local volumes that a reset deletes, with their state if an API server answers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_ok;
use kontiki_admin::layout::CREDENTIALS;
use kontiki_node_agent::agent::{AgentConfig, erase};
use kontiki_rules::local_volumes::Verdict;

use crate::commands::inspect::check::machines::targets_of_agent;
use crate::commands::inspect::status::survey;

/// A reset must also work on a machine whose cluster is gone.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Verdicts(BTreeMap<PathBuf, Verdict>);

impl Verdicts {
    /// Asks all servers with the node's credentials, and takes the first answer.
    pub async fn ask(config: &AgentConfig) -> Self {
        let targets = targets_of_agent(&config.data_dir.join(CREDENTIALS)).await;
        let clients = targets
            .into_iter()
            .flatten()
            .filter_map(|(_, it)| survey::client(it).ok());

        let ask = async |client| erase::judge_volumes(config, &client).await.ok_or(());
        let asking: Vec<_> = clients.map(|client| ask(client).boxed_local()).collect();
        if asking.is_empty() {
            return Self::default();
        }
        match tokio::time::timeout(TIMEOUT, select_ok(asking)).await {
            Ok(Ok((verdicts, _))) => Self(verdicts),
            Ok(Err(())) | Err(_) => Self::default(),
        }
    }

    /// Returns `None` for the files that only speak of a volume.
    pub fn describe(&self, path: &Path) -> Option<String> {
        let state = match self.0.get(path) {
            Some(Verdict::InUse) => ", WHICH IS IN USE",
            Some(Verdict::Conflict(_)) => ", WHICH IS IN CONFLICT AND MAY BE THE NEWEST COPY",
            Some(Verdict::Unclaimed) => ", WHICH IS UNCLAIMED AND MAY BE THE ONLY COPY",
            Some(Verdict::Arriving) => ", which is arriving",
            Some(Verdict::Kept) => ", which is kept",
            None => "",
        };
        Some(erase::describe_volume(path)? + state)
    }
}
