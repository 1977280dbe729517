//! What every server does: makes its keys agree with the store, asks for those that it lacks, and
//! hands out its own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_auth::pki::encryption::keyring::{Keyring, Stamp};
use kontiki_auth::pki::store::StoreAuthority;
use kontiki_auth::pki::{ClusterPki, PkiError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::lead::Leader;
use super::sealed::{self, Recipient};
use super::state::{KEY_NAMES, KeyNames, PARCELS, PREFIX};
use super::{Phase, Record, Report, RotationError, State, Target};
use crate::apiserver::api::Api;
use crate::local_member::LocalMember;
use crate::storage::encryption::{Configuration, Keys};
use crate::storage::{Storage, StoreWatch, encryption};
use crate::{clock, limits, polling};

/// Keys by name, each as the text of its file.
type Parcel = BTreeMap<String, String>;

pub(crate) struct Follower {
    storage: Storage,
    pki: Arc<ClusterPki>,
    folder: PathBuf,
    given: Option<Configuration>,
    /// `None` for a control plane alone, which follows the keys in the store, but has no say.
    member: Option<Arc<dyn LocalMember>>,
    /// `None` if the operator provides the store's certificates.
    store_authority: Option<StoreAuthority>,
    /// As of the last pass.
    keyring: Keyring,
    /// Of the files from which the keyring was read.
    keyring_stamp: Stamp,
    /// While this server asks for keys.
    recipient: Option<Recipient>,
    /// Until this Unix time, nothing is left to do unless the store or the keyring changes.
    idle_until_s: u64,
}

pub(crate) struct Settings {
    /// Of this server's keys.
    pub folder: PathBuf,
    /// The operator's own keys.
    pub given: Option<Configuration>,
    pub member: Option<Arc<dyn LocalMember>>,
    /// `None` on a store whose certificates are not Kontiki's.
    pub peer_certificate_lifetime: Option<std::time::Duration>,
}

impl Follower {
    /// Loads the encryption keys. No object may be read or written before.
    pub(crate) async fn start(
        settings: Settings,
        storage: Storage,
        pki: Arc<ClusterPki>,
    ) -> Result<Self, PkiError> {
        let Settings {
            folder,
            given,
            member,
            peer_certificate_lifetime,
        } = settings;
        let store_authority =
            peer_certificate_lifetime.map(|lifetime| StoreAuthority::new(&folder, lifetime));
        let keyring_stamp = Stamp::of(&folder);
        let keyring = Keyring::read(&folder)?;
        let mut follower = Self {
            storage,
            pki,
            folder,
            given,
            member,
            store_authority,
            keyring,
            keyring_stamp,
            recipient: None,
            idle_until_s: 0,
        };

        loop {
            match State::read(&follower.storage).await {
                Ok(state) => return follower.follow_encryption(&state).map(|()| follower),
                Err(error) => tracing::warn!(%error, "cannot read which keys are in use, retrying"),
            }
            tokio::time::sleep(limits::ROTATION_INTERVAL).await;
        }
    }

    pub(crate) async fn run(
        self,
        api: Api,
        leadership: watch::Receiver<bool>,
        shutdown: CancellationToken,
    ) {
        shutdown
            .run_until_cancelled(self.follow(api, leadership))
            .await;
    }

    async fn follow(mut self, api: Api, leadership: watch::Receiver<bool>) {
        let mut leader = Leader::new(
            api,
            self.pki.clone(),
            self.folder.clone(),
            self.store_authority.clone(),
        );
        let mut watch = None;
        let mut last_error = String::new();

        loop {
            // Watch before the pass, so that no change during it is missed. Without one, `wait`
            // polls.
            if watch.is_none() {
                watch = self.storage.changes(PREFIX, 0).await.ok();
            }

            let leads = *leadership.borrow() && self.member.is_some();
            let pass = tokio::time::timeout(
                limits::ROTATION_PASS_TIMEOUT,
                self.pass(leads.then_some(&mut leader)),
            );
            let timed_out = |_| {
                Err(RotationError::Invalid(
                    "the store does not answer".to_owned(),
                ))
            };

            match pass.await.unwrap_or_else(timed_out) {
                Ok(()) => last_error.clear(),
                Err(error @ (RotationError::Store(_) | RotationError::Pki(PkiError::Store(_)))) => {
                    tracing::debug!(%error, "cannot follow the cluster's keys, retrying");
                }
                Err(error) if error.to_string() == last_error => {}
                Err(error) => {
                    tracing::error!(%error, "cannot follow the cluster's keys, retrying");
                    last_error = error.to_string();
                }
            }

            self.wait(&mut watch).await;
        }
    }

    /// Waits until there may be something to do.
    async fn wait(&mut self, watch: &mut Option<StoreWatch>) {
        while let Some(open) = watch {
            tokio::select! {
                batch = open.next() => match batch {
                    Ok(batch) if batch.is_progress => {}
                    Ok(_) => return,
                    Err(_) => *watch = None,
                },
                () = polling::tick(limits::ROTATION_INTERVAL) => if !self.is_idle() { return },
            }
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    fn is_idle(&self) -> bool {
        clock::unix_s() < self.idle_until_s && Stamp::of(&self.folder) == self.keyring_stamp
    }

    async fn pass(&mut self, leader: Option<&mut Leader>) -> Result<(), RotationError> {
        self.idle_until_s = 0;
        let state = State::read(&self.storage).await?;
        self.receive(&state)?;
        self.follow_encryption(&state)?;
        self.pki.reload(self.storage.kv(), &self.folder).await?;

        let mut is_settled = true;
        if let Some(member) = self.member.clone() {
            self.send(&state).await?;
            let report = self.report(&state, member.as_ref()).await?;
            let published = state.reports.get(&member.id());
            if *published.unwrap_or(&Report::default()) != report {
                report.publish(&self.storage, member.id()).await?;
            }

            // This server may become the leader, which has to act on these.
            let is_leaders_turn = state.record.is_some() || self.lacking(&state).is_some();
            is_settled = !is_leaders_turn && !self.awaits_format();
            if let (None, Some(primary)) = (&state.key_names, &self.keyring.primary) {
                // A new cluster, or one that was restored from a time without encryption.
                let names = KeyNames {
                    primary: Some(primary.clone()),
                    used: vec![primary.clone()],
                    retired: Vec::new(),
                };
                let values = vec![names.entry()];
                state.commit(&self.storage, None, values).await?;
            }
        }

        if let Some(leader) = leader {
            leader.advance(&state).await?;
        }
        if is_settled {
            self.idle_until_s = state.token_key_end_s.unwrap_or(u64::MAX);
        }
        Ok(())
    }

    /// The key that Secrets are to be written with, if this server does not have it.
    fn lacking<'a>(&self, state: &'a State) -> Option<&'a String> {
        state
            .key_names
            .as_ref()?
            .primary
            .as_ref()
            .filter(|name| !self.keyring.has(name))
    }

    fn follow_encryption(&mut self, state: &State) -> Result<(), PkiError> {
        self.keyring_stamp = Stamp::of(&self.folder);
        self.keyring = Keyring::read(&self.folder)?;
        // Without the new primary key, the keyring stays as it is.
        if let Some(names) = &state.key_names
            && self.lacking(state).is_none()
        {
            self.keyring.primary.clone_from(&names.primary);
            self.keyring
                .keys
                .retain(|key| !names.retired.contains(&key.name));
        }
        self.keyring.write(&self.folder)?;

        let mut keys = self.keys();
        keys.fence = Some((KEY_NAMES, state.key_names_revision));
        keys.lacking = self.lacking(state).cloned();
        keys.awaits_format = self.awaits_format();
        self.storage.encryption().set(keys);
        Ok(())
    }

    fn keys(&self) -> Keys {
        Keys::new(self.given.clone(), &self.keyring, &self.folder)
    }

    fn awaits_format(&self) -> bool {
        self.keys().any()
            && self
                .member
                .as_ref()
                .is_some_and(|member| !member.request_format(encryption::FORMAT))
    }

    /// Does what the phase asks.
    async fn report(
        &mut self,
        state: &State,
        member: &dyn LocalMember,
    ) -> Result<Report, RotationError> {
        let used = state.key_names.iter().flat_map(|names| &names.used);
        let mut lacks: Vec<_> = used
            .filter(|name| !self.keyring.has(name))
            .cloned()
            .collect();
        let mut report = Report::default();

        if let Some(record) = &state.record {
            let was_done = state
                .reports
                .get(&member.id())
                .is_some_and(|report| report.step == record.step);
            match &record.new {
                Some(new) if self.export(new).is_none() => lacks.push(new.clone()),
                _ if self.complete(record, member, was_done).await? => {
                    report.step.clone_from(&record.step)
                }
                _ => {}
            }
            report.unmanaged = self.unmanaged();
        }

        if !lacks.is_empty() {
            report.recipient = self
                .recipient
                .get_or_insert_with(Recipient::generate)
                .address();
        }
        Ok(Report { lacks, ..report })
    }

    /// Tells whether the phase is complete here. The keys in the store and the keyring have been
    /// followed already.
    async fn complete(
        &self,
        record: &Record,
        member: &dyn LocalMember,
        was_done: bool,
    ) -> Result<bool, PkiError> {
        match (record.target, &record.new, &self.store_authority) {
            (Target::EncryptionKey, Some(_), _) => {
                if record.phase == Phase::Retire && !was_done {
                    // Compacted values under the old key are still on the disk.
                    member.defragment().await;
                }
                return Ok(!self.awaits_format());
            }
            (Target::StoreCa, Some(new), Some(authority)) => {
                authority.trust(new)?;
                if record.phase >= Phase::Use {
                    authority.issue_with(new)?;
                }
                if record.phase == Phase::Retire {
                    authority.retire_others()?;
                }
            }
            _ => {}
        }
        Ok(true)
    }

    fn unmanaged(&self) -> BTreeMap<Target, String> {
        let reasons = [
            (
                Target::EncryptionKey,
                self.given.is_some(),
                "its keys come from --encryption-provider-config",
            ),
            (
                Target::StoreCa,
                self.store_authority.is_none(),
                "its member has no certificate from Kontiki",
            ),
        ];
        reasons
            .into_iter()
            .filter(|reason| reason.1)
            .map(|(target, _, why)| (target, why.to_owned()))
            .collect()
    }

    /// The text of a key that is not kept in the store.
    fn export(&self, name: &str) -> Option<String> {
        let keys: Vec<_> = self
            .keyring
            .keys
            .iter()
            .filter(|key| key.name == name)
            .cloned()
            .collect();
        if keys.is_empty() {
            return self.store_authority.as_ref()?.export(name);
        }
        let primary = None;
        Some(Keyring { primary, keys }.text())
    }

    async fn send(&self, state: &State) -> Result<(), RotationError> {
        for report in state
            .reports
            .values()
            .filter(|report| !state.parcels.contains_key(&report.recipient))
        {
            let parcel: Parcel = report
                .lacks
                .iter()
                .filter_map(|name| Some((name.clone(), self.export(name)?)))
                .collect();
            if parcel.is_empty() {
                continue;
            }

            let text = serde_json::to_vec(&parcel).expect("strings serialize to JSON");
            if let Some(sealed) = sealed::seal(&report.recipient, text) {
                let key = format!("{PARCELS}{}", report.recipient);
                self.storage
                    .create(key, sealed, &[], limits::SEALED_KEY_TTL_S)
                    .await?;
            }
        }
        Ok(())
    }

    fn receive(&mut self, state: &State) -> Result<(), RotationError> {
        let sealed = self
            .recipient
            .as_ref()
            .and_then(|recipient| state.parcels.get(&recipient.address()));
        let opened = sealed.and_then(|sealed| self.recipient.take()?.open(sealed));
        // The key pair is spent either way. If the parcel is useless, the next report asks again
        // with a new one.
        let parcel: Parcel = opened
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();

        for (name, text) in parcel {
            if let Ok(received) = Keyring::parse(&text) {
                let mut keyring = Keyring::read(&self.folder)?;
                keyring.add(received.keys);
                keyring.write(&self.folder)?;
            } else if let Some(authority) = &self.store_authority {
                authority.import(&text)?;
            }
            tracing::info!(key = name, "received a key from another server");
        }
        Ok(())
    }
}
