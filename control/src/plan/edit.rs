//! Plans and saves the edit of one object, as `kubectl edit` would save it.

use std::sync::Arc;

use kube::Client;
use serde_json::Value;

use super::dry_run::{self, DryRun};
use super::request::Applier;
use super::{Plan, forecast, tool};
use crate::object::edit_metadata;

/// An object as an editor showed it, and as the user has left it. Both have the same name.
#[derive(Clone, Debug)]
pub struct Edit {
    pub shown: Value,
    pub edited: Value,
}

impl Edit {
    /// # Errors
    /// If the API server cannot be asked.
    pub async fn plan(&self, client: &Client) -> kube::Result<Plan> {
        let mut dry_run = DryRun::new(client, &[]);
        let located = dry_run.locate(self.edited.clone(), "").await?;
        let mut plan = Plan::default();
        if located.live.as_ref().and_then(tool::trace).is_some() {
            plan.note(
                "A manifest or a chart manages this object. Its next apply may \
             undo this edit, or conflict with it."
                    .to_owned(),
            );
        }

        let answer = dry_run.submit(located, &self.applier()).await?;
        forecast(client, vec![answer], plan).await
    }

    /// Writes only if the object still has this `resourceVersion`.
    ///
    /// # Errors
    /// The API server's refusal.
    pub async fn save(&self, client: &Client, resource_version: &str) -> kube::Result<()> {
        let located = DryRun::new(client, &[])
            .locate(self.edited.clone(), "")
            .await?;
        let Some(resource) = &located.resource else {
            return Ok(());
        };
        let Some(mut request) = self
            .applier()
            .request(resource, &self.edited, Some(&self.shown))
        else {
            return Ok(());
        };

        edit_metadata(&mut request.body)
            .resource_version()
            .set(resource_version);
        let options = "&fieldValidation=Strict";
        dry_run::write(client, resource, &self.edited, &request, options).await?;
        Ok(())
    }

    fn applier(&self) -> Applier {
        Applier::Editor(Arc::new(self.shown.clone()))
    }
}
