//! Asks a CSI driver to expand a published volume, and reports the result in the claim's status.
//! [`crate::volume::expansion`] decides whether an expansion is due.

#![allow(
    clippy::disallowed_methods,
    reason = "a failure's condition states its time"
)]

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimStatus, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::csi::unique_name;
use kube::api::PostParams;
use kube::{Api, ResourceExt as _};
use tonic::Code;

use super::drivers::Driver;
use super::messages::{CapacityRange, ExpandRequest, Feature};
use super::records::Record;
use super::{Access, Csi, CsiError, CsiVolume};
use crate::volume::expansion::{self, Expansion};

const METHOD: &str = "NodeExpandVolume";

/// How an expansion has ended, unless it has failed.
pub(crate) enum ExpansionOutcome {
    Expanded,
    /// The driver does not expand volumes on the node.
    Unsupported,
}

impl Csi {
    /// Whether the pod has a volume whose driver expands volumes on the node.
    pub(crate) fn may_expand(&self, pod: &Pod) -> bool {
        self.records_of(pod).any(|record| {
            self.driver(&record.driver)
                .is_ok_and(|driver| driver.has(Feature::Expansion))
        })
    }

    pub(crate) async fn expand(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        access: Access,
        mut claim: PersistentVolumeClaim,
        expansion: Expansion,
    ) -> Result<ExpansionOutcome, CsiError> {
        let source = &volume.source;
        let driver = self.driver(&source.driver)?;
        if !driver.has(Feature::Expansion) {
            return Ok(ExpansionOutcome::Unsupported);
        }

        let request = self
            .request(pod, volume, access, &driver, &expansion)
            .await?;
        let _volume = self
            .volumes
            .lock(unique_name(&source.driver, &source.volume_handle))
            .await;
        if expansion.is_reported {
            driver.call(METHOD, request).await?;
            return Ok(ExpansionOutcome::Expanded);
        }

        self.report(&mut claim, expansion::begin).await?;
        if let Err(error) = driver.call(METHOD, request).await {
            let is_infeasible = matches!(
                error.code,
                Code::InvalidArgument | Code::OutOfRange | Code::NotFound
            );
            self.report(&mut claim, |status| {
                expansion::fail(status, &error.message, is_infeasible, Timestamp::now())
            })
            .await?;
            return Err(error.into());
        }

        self.report(&mut claim, |status| {
            expansion::finish(status, expansion.size)
        })
        .await?;
        Ok(ExpansionOutcome::Expanded)
    }

    async fn request(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        access: Access,
        driver: &Driver,
        expansion: &Expansion,
    ) -> Result<ExpandRequest, CsiError> {
        let source = &volume.source;
        let record = self
            .records_of(pod)
            .find(|record| record.driver == source.driver && record.handle == source.volume_handle)
            .ok_or(CsiError::NotMounted)?;

        Ok(ExpandRequest {
            volume_id: record.handle,
            volume_path: record.target.display().to_string(),
            capacity_range: Some(CapacityRange {
                required_bytes: expansion.size_bytes,
            }),
            staging_target_path: record.staging.unwrap_or_default().display().to_string(),
            volume_capability: Some(volume.capability(driver, access)),
            secrets: self.secret(source.node_expand_secret_ref.as_ref()).await?,
        })
    }

    fn records_of(&self, pod: &Pod) -> impl Iterator<Item = Record> + use<> {
        let is_its = |record: &Record| pod.metadata.uid.as_ref() == Some(&record.pod_uid);
        self.records.find(is_its).into_iter()
    }

    /// Changes the claim's status, unless the claim has changed since it was read.
    async fn report(
        &self,
        claim: &mut PersistentVolumeClaim,
        change: impl FnOnce(&mut PersistentVolumeClaimStatus),
    ) -> Result<(), CsiError> {
        change(claim.status.get_or_insert_default());

        let claims = Api::namespaced(self.client.clone(), &claim.namespace().unwrap_or_default());
        let updated = claims
            .replace_status(&claim.name_any(), &PostParams::default(), claim)
            .await;
        *claim = updated.map_err(|error| match error {
            kube::Error::Api(status) if status.code == 409 => CsiError::ClaimChanged,
            error => error.into(),
        })?;
        Ok(())
    }
}
