//! `kontiki volume restore`: puts the copy that a person has chosen into use, and has the volume's
//! other copies set aside.
//!
//! If the API lacks the claim or its volume, they are created. A copy that its volume names is
//! accepted where it is. To any other, the volume switches as at the end of a move. After
//! an interruption, `kontiki volume list` shows the copy again, perhaps under a new name.

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_admin::api::{self, Failure, list};
use kontiki_rules::local_volumes::{
    ClaimRequest, Form, FormerAge, NewVolume, Record, Verdict, VolumeCopy, claim_of, host_of,
    new_copy_name, stem,
};
use kube::{Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::moving::Mover;
use super::outlook::{self, Outlook};
use super::plan::{Origin, Plan, needs};
use super::{leftovers, say};
use crate::commands::inspect::status::volumes::holdings::{Found, Holdings, copy_path};

const CLAIMS: &str = "v1/persistentvolumeclaims";
const CLASSES: &str = "storage.k8s.io/v1/storageclasses";
const DEFAULT_CLASS: &str = "local-path";
const GIB: u64 = 1 << 30;

/// The copy as `NODE/DIRECTORY`, and the claim as `NAMESPACE/NAME` if the user has named it.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub address: &'a str,
    pub claim: Option<&'a str>,
}

pub struct Restoration<'a> {
    holdings: &'a Holdings,
    chosen: Found<'a>,
    namespace: String,
    claim_name: String,
    claim: Option<PersistentVolumeClaim>,
    /// The name that the volume has or gets.
    volume_name: String,
    volume: Option<&'a PersistentVolume>,
    pods: Vec<Pod>,
}

impl<'a> Restoration<'a> {
    /// Changes nothing.
    pub async fn new(
        client: &Client,
        holdings: &'a Holdings,
        request: Request<'_>,
    ) -> Result<Self> {
        let chosen = find(holdings, request.address)?;
        let volume_named = |name: &str| holdings.volumes.iter().find(|it| it.name_any() == name);
        let own_volume = chosen.volume.and_then(|it| volume_named(&it.volume));

        let key = match (own_volume.and_then(claim_of), request.claim) {
            (Some(own), Some(given)) if own != given => {
                bail!("the copy belongs to the claim {own}")
            }
            (own, given) => own.or(given.or(chosen.claim()).map(str::to_owned)),
        };
        let key = key.context("the copy's claim is unknown: name it with --claim and -n")?;
        let (namespace, claim_name) = key.split_once('/').context("the claim has no namespace")?;

        let path = api::object_path(CLAIMS, namespace, claim_name);
        let claim: Option<PersistentVolumeClaim> = get_if_present(client, &path).await?;
        let wanted = claim
            .as_ref()
            .and_then(|it| it.spec.as_ref()?.volume_name.as_deref());
        let volume_name = match (own_volume, wanted) {
            (Some(volume), _) => volume.name_any(),
            (None, Some(wanted)) => wanted.to_owned(),
            (None, None) if chosen.claim() == Some(&key) => stem(&chosen.copy.name).to_owned(),
            // The copies of another claim must not be related to this one.
            (None, None) => format!("pvc-{:032x}", rand::random::<u128>()),
        };
        ensure!(
            VolumeCopy::plain(&volume_name).is_some(),
            "the claim {key} asks for the volume {volume_name}, which can be no local volume"
        );

        let volume = volume_named(&volume_name);
        let is_deleted = |it: &PersistentVolumeClaim| it.metadata.deletion_timestamp.is_some();
        ensure!(
            !claim.as_ref().is_some_and(is_deleted),
            "the claim {key} is being deleted"
        );
        ensure!(
            volume.is_none() || own_volume.is_some() || wanted.is_some(),
            "the volume {volume_name} is still being deleted: try again in a moment"
        );
        // A tenant can name any volume in a claim, and must not adopt another's copies that way.
        let is_foreign = |it: &Found<'_>| it.claim().is_some_and(|claim| claim != key);
        if let Some(foreign) = holdings.copies_of(&volume_name).find(is_foreign) {
            let copy = foreign.address();
            bail!("the claim {key} asks for {volume_name}, but {copy} is of another claim");
        }

        Ok(Self {
            pods: list(client, "v1/pods", namespace).await?,
            namespace: namespace.to_owned(),
            claim_name: claim_name.to_owned(),
            holdings,
            chosen,
            claim,
            volume_name,
            volume,
        })
    }

    /// The steps that the user confirms. There are none if the copy is in use and has no rival.
    pub async fn steps(&self, client: &Client) -> Result<Vec<String>> {
        let key = format!("{}/{}", self.namespace, self.claim_name);
        let mut steps = Vec::new();

        if self.volume.is_none() {
            if self.lacks_namespace(client).await? {
                steps.push(format!("Create the namespace {}", self.namespace));
            }
            if self.claim.is_none() {
                let ClaimRequest { size, class, .. } = self.request(client).await?;
                steps.push(format!(
                    "Create the claim {key}, with {size} of the class {class}"
                ));
            }
            steps.push(format!("Create the volume {}", self.volume_name));
        } else if let Some(plan) = self.switch()? {
            let outlook = Outlook::of(client, self.holdings, &plan, &self.pods).await;
            steps.extend(plan.notes.iter().chain(&outlook.notes).cloned());
            steps.extend(
                outlook
                    .obstacles
                    .iter()
                    .map(|it| format!("GO ON ALTHOUGH {it}")),
            );
            if self.holdings.on(&plan.source).is_err() {
                let host = self.volume.and_then(host_of).unwrap_or(&plan.source);
                steps.push(format!(
                    "GIVE UP THE COPY IN USE ON {host}, which may be newer"
                ));
            }
        }

        if self.chosen.verdict != Verdict::InUse {
            steps.push(format!("Put {} into use for {key}", self.chosen.address()));
        }
        // Names are all that ties an unclaimed copy to a claim, and tenants come and go.
        if self.chosen.volume.is_none() && !self.lacks_namespace(client).await? {
            let namespace = &self.namespace;
            steps.push(format!(
                "Let whoever has the namespace {namespace} now read these files"
            ));
        }
        let former = self
            .chosen
            .answer
            .inventory
            .survey
            .former
            .get(&self.chosen.copy.name);
        if let Some(newer) = former.filter(|it| it.age == FormerAge::Newer) {
            steps.push(format!("SET ASIDE {}, WHICH MAY BE NEWER", newer.path));
        }
        let dismiss = |it: Found<'_>| format!("Set {} aside, AND DELETE IT IN A DAY", it.address());
        steps.extend(self.rivals().map(dismiss));
        Ok(steps)
    }

    pub async fn run(&self, client: &Client) -> Result<()> {
        let directory = if self.volume.is_some() {
            self.put_into_use(client).await?
        } else {
            self.create_and_adopt(client).await?
        };

        // Only those that the user has seen in the plan.
        for rival in self.rivals() {
            let dismissed = leftovers::dismiss(client, &rival, &directory, true).await;
            if let Err(why) = dismissed {
                say(&format!("The copy {} stays: {why}", rival.address()));
            }
        }

        let Self {
            namespace,
            claim_name,
            ..
        } = self;
        let node = self.chosen.node;
        say(&format!(
            "The volume of {namespace}/{claim_name} is {node}/{directory}."
        ));
        if self.pods.iter().any(|pod| needs(pod, claim_name)) {
            outlook::await_pod(client, namespace, claim_name, node).await?;
        }
        Ok(())
    }

    /// The other copies that may have the last write.
    fn rivals(&self) -> impl Iterator<Item = Found<'_>> {
        let is_rival = |found: &Found<'_>| {
            let is_left_over =
                found.verdict == Verdict::Kept && found.copy.record != Some(Record::Deleted);
            let is_whole = matches!(found.copy.form, Form::Plain | Form::Kept(_));
            is_whole && !is_left_over && found.address() != self.chosen.address()
        };
        self.holdings.copies_of(&self.volume_name).filter(is_rival)
    }

    /// The plan for the switch, unless the volume can stay as it is.
    fn switch(&self) -> Result<Option<Plan>> {
        let Found {
            node,
            copy,
            answer,
            volume: reference,
            ..
        } = self.chosen;
        let latest = answer.inventory.survey.latest(&copy.name);
        let has_plain_twin = latest.is_some_and(|it| it.form == Form::Plain && it != copy);
        if reference.is_some_and(|it| it.names(&copy.name)) && !has_plain_twin {
            return Ok(None);
        }

        let volume = self.volume.context("the volume has been deleted again")?;
        let claim = self.claim.as_ref().context("the volume's claim is gone")?;
        let origin = Origin::Existing(copy.file_name());
        Plan::new(
            claim,
            volume,
            &self.holdings.nodes,
            &self.pods,
            node,
            origin,
        )
        .map(Some)
    }

    /// Returns the directory that the volume then is.
    async fn put_into_use(&self, client: &Client) -> Result<String> {
        if let Some(plan) = self.switch()? {
            let mover = Mover::new(client.clone(), plan);
            mover.run().await?;
            return Ok(mover.directory().to_owned());
        }

        let Found { node, copy, .. } = self.chosen;
        let accept = async |file_name: &str| {
            let path = api::with_query(
                &copy_path(node, file_name, "/adopt"),
                &[("name", &copy.name)],
            );
            api::post::<Value>(client, &path, &()).await
        };
        match accept(&copy.file_name()).await {
            // The node has brought the copy back meanwhile.
            Err(failure) if failure.code == Some(404) => accept(&copy.name).await?,
            accepted => accepted?,
        };
        Ok(copy.name.clone())
    }

    async fn lacks_namespace(&self, client: &Client) -> Result<bool, Failure> {
        let path = api::object_path("v1/namespaces", "", &self.namespace);
        Ok(get_if_present::<Value>(client, &path).await?.is_none())
    }

    /// Returns the directory that the new volume is. It has a new name, or the PersistentVolume of
    /// an older backup would give it to its former claim.
    ///
    /// The claim comes first, and names its volume, so that a repeated command goes on from there.
    async fn create_and_adopt(&self, client: &Client) -> Result<String> {
        let create = async |collection, namespace, object: Value| {
            api::post::<Value>(
                client,
                &api::collection_path(collection, namespace),
                &object,
            )
            .await
        };

        if self.lacks_namespace(client).await? {
            create(
                "v1/namespaces",
                "",
                json!({"metadata": {"name": self.namespace}}),
            )
            .await?;
        }
        let claim = match &self.claim {
            Some(claim) => claim.clone(),
            None => {
                let object = self.new_claim(&self.request(client).await?);
                serde_json::from_value(create(CLAIMS, &self.namespace, object).await?)?
            }
        };

        let directory = new_copy_name(&self.volume_name, rand::random());
        let volume = self.new_volume(client, &claim, &directory).await?;
        create("v1/persistentvolumes", "", volume).await?;
        let path = api::with_query(&self.chosen.path("/adopt"), &[("name", &directory)]);
        api::post::<Value>(client, &path, &()).await?;
        Ok(directory)
    }

    /// What the claim had asked for. Release 0.5.0 has not noted that.
    async fn request(&self, client: &Client) -> Result<ClaimRequest, Failure> {
        if let Some(request) = &self.chosen.copy.request {
            return Ok(request.clone());
        }

        let bytes = self.chosen.contents(client).await?.size.bytes;
        Ok(ClaimRequest {
            size: format!("{}Gi", bytes / GIB + 1),
            access_modes: vec!["ReadWriteOnce".to_owned()],
            class: DEFAULT_CLASS.to_owned(),
            ..ClaimRequest::default()
        })
    }

    fn new_claim(&self, request: &ClaimRequest) -> Value {
        json!({
            "metadata": {"name": self.claim_name},
            "spec": {
                "accessModes": request.access_modes,
                "resources": {"requests": {"storage": request.size}},
                "storageClassName": request.class,
                "volumeName": self.volume_name,
            },
        })
    }

    async fn new_volume(
        &self,
        client: &Client,
        claim: &PersistentVolumeClaim,
        directory: &str,
    ) -> Result<Value> {
        let classes: Vec<StorageClass> = list(client, CLASSES, "").await?;
        let wanted = claim.spec.as_ref();
        let wanted = wanted.and_then(|spec| spec.storage_class_name.as_ref());
        let class = classes
            .iter()
            .find(|it| it.metadata.name.as_ref() == wanted);

        let name = self.chosen.node;
        let node = self.holdings.nodes.iter().find(|it| it.name_any() == name);
        let volume = NewVolume {
            name: &self.volume_name,
            claim,
            class,
            node: node.expect("invariant: only listed nodes are asked for their copies"),
            directory,
            is_used: true,
            former: self.chosen.copy.request.as_ref(),
        };
        volume
            .build()
            .with_context(|| format!("node {name} has no directory for volumes"))
    }
}

/// The node renames a copy when its verdict changes, so the suffix of the name may be outdated.
fn find<'a>(holdings: &'a Holdings, address: &str) -> Result<Found<'a>> {
    let usage = "name the copy as NODE/DIRECTORY, as in `kontiki volume list`";
    let (node, file_name) = address.split_once('/').context(usage)?;
    let answer = holdings.on(node)?;
    ensure!(
        !answer.is_older,
        "upgrade node {node} and the servers first"
    );

    let survey = &answer.inventory.survey;
    let name = file_name.split('.').next().unwrap_or_default();
    if let Some(former) = survey
        .former
        .get(name)
        .filter(|it| it.age == FormerAge::Current)
    {
        bail!(
            "the volume is in use at {}; `kontiki status` has the remedy",
            former.path
        );
    }

    let exact = survey.copies.iter().find(|it| it.file_name() == file_name);
    let copy = exact.or(survey.latest(name));
    let found = holdings
        .copies()
        .find(|it| it.node == node && Some(it.copy) == copy);
    let found = found.with_context(|| format!("node {node} has no copy {file_name}: {usage}"))?;
    ensure!(
        found.verdict != Verdict::Arriving,
        "the copy is part of a move that is under way"
    );
    Ok(found)
}

async fn get_if_present<T: DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<Option<T>, Failure> {
    match api::get(client, path).await {
        Err(failure) if failure.code == Some(404) => Ok(None),
        found => found.map(Some),
    }
}
