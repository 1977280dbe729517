//! Decodes stored objects to the API version that clients use, and encodes them for the store.
//! Custom resources are converted by their definition's webhook, if it names one. Encrypted values
//! are decrypted first.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::custom::{ConversionWebhook, CustomResource};
use kontiki_kinds::catalog::json_fields::{set_meta, text};
use kontiki_schema::stored::parse;
use serde_json::Value;

use super::api::{CallError, Webhooks};
use super::watch_cache::{Entry, complete, encode};
use crate::object::{AnyObject, copy_metadata_field};
use crate::storage::encryption::Encryption;
use crate::storage::{StoreFailure, Stored};
use crate::{clock, limits};

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Converter {
    /// Set once there is a server, whose connections they use.
    webhooks: Arc<OnceLock<Arc<dyn Webhooks>>>,
    encryption: Encryption,
}

/// Why a webhook has not converted objects. The text continues a sentence about the webhook.
#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error("failed: the server is starting")]
    Starting,
    #[error("failed: {0}")]
    Call(#[from] CallError),
    #[error("{0}")]
    InvalidAnswer(String),
}

impl Converter {
    pub(crate) fn new(encryption: Encryption) -> Self {
        Self {
            webhooks: Arc::default(),
            encryption,
        }
    }

    /// Sets what calls webhooks. Later calls have no effect.
    pub(crate) fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        // A second server over the same API calls the same webhooks.
        let _ = self.webhooks.set(webhooks);
    }

    pub(crate) fn webhooks(&self) -> Option<&Arc<dyn Webhooks>> {
        self.webhooks.get()
    }

    /// Decodes an object and adds its `resourceVersion`. `None` if it is not a JSON object.
    ///
    /// # Errors
    /// If it cannot be decrypted, or its webhook fails.
    pub(crate) async fn decode(
        &self,
        kind: &Kind,
        stored: &Stored,
    ) -> Result<Option<Value>, StoreFailure> {
        let plain = self.decrypt(kind, stored)?;
        self.decode_plain(kind, &plain, stored.mod_revision).await
    }

    async fn decode_plain(
        &self,
        kind: &Kind,
        plain: &[u8],
        revision: i64,
    ) -> Result<Option<Value>, StoreFailure> {
        let Some(mut object) = parse(plain) else {
            return Ok(None);
        };

        self.convert_stored(kind, std::slice::from_mut(&mut object))
            .await?;
        Ok(Some(complete(kind, object, revision)))
    }

    /// Turns a written object into what a read of it would return: with the defaults of the stored
    /// version, and with what the conversions there and back do to it. `encoded` is from
    /// [`Self::encode`]; a dry run has none.
    ///
    /// # Errors
    /// If its webhook fails. The object is then unchanged.
    pub(crate) async fn read_back(
        &self,
        kind: &Kind,
        object: &mut Value,
        encoded: Option<Bytes>,
    ) -> Result<(), StoreFailure> {
        let Some(custom) = kind.strategy.custom() else {
            return Ok(());
        };
        if !custom.is_stored_otherwise() {
            // A create drops the status, which may have a default.
            let status = custom.schema().property("status");
            if object.get("status").is_none()
                && status.is_some_and(|status| status.default.is_some())
            {
                custom.decode_stored(object);
            }
            return Ok(());
        }

        let encoded = match encoded {
            Some(encoded) => encoded,
            None => self.encode(kind, object).await?,
        };
        if let Some(mut read) = self.decode_plain(kind, &encoded, 0).await? {
            copy_metadata_field(object, &mut read, "resourceVersion");
            *object = read;
        }
        Ok(())
    }

    /// # Errors
    /// If its key is missing or wrong.
    pub(crate) fn decrypt(&self, kind: &Kind, stored: &Stored) -> Result<Bytes, StoreFailure> {
        self.encryption.open(kind, stored).map_err(|why| {
            StoreFailure::Undecryptable(format!(
                "cannot read {}: {why}",
                String::from_utf8_lossy(&stored.key)
            ))
        })
    }

    /// Decodes objects for a cache or a list. One that clients could not decode is `None`.
    ///
    /// # Errors
    /// If their webhook fails.
    pub(crate) async fn entries(
        &self,
        kind: &Kind,
        stored: &[Stored],
    ) -> Result<Vec<Option<Entry>>, StoreFailure> {
        let plain: Vec<_> = stored
            .iter()
            .map(|stored| self.encryption.open(kind, stored).ok())
            .collect();
        // A missing key is logged once, not for each object.
        let texts = plain.iter().map(Option::as_deref);

        if webhook(kind).is_none() {
            let entry = |(stored, plain): (&Stored, Option<&[u8]>)| {
                let plain = plain?;
                Entry::from_text(kind, stored, plain)
                    .or_else(|| Entry::from_stored(kind, stored, parse(plain).unwrap_or_default()))
            };
            return Ok(stored.iter().zip(texts).map(entry).collect());
        }

        let mut objects: Vec<Value> = texts
            .map(|plain| plain.and_then(parse).unwrap_or_default())
            .collect();
        self.convert_stored(kind, &mut objects).await?;
        let entry = |(at, object): (usize, Value)| {
            plain[at]
                .as_ref()
                .and_then(|_| Entry::from_stored(kind, &stored[at], object))
        };
        Ok(objects.into_iter().enumerate().map(entry).collect())
    }

    /// Whether an object is stored with a key, or in an API version, with which its kind is no
    /// longer written.
    pub(crate) fn is_outdated(&self, kind: &Kind, stored: &Stored) -> bool {
        let object = || parse(&self.encryption.open(kind, stored).ok()?);
        let current = kind
            .strategy
            .custom()
            .map(CustomResource::stored_api_version);
        self.encryption.is_stale(kind, stored)
            || current.is_some_and(|current| {
                object().is_some_and(|object| AnyObject(&object).api_version() != Some(current))
            })
    }

    /// Encodes an object for the store.
    ///
    /// # Errors
    /// If its webhook fails.
    pub(crate) async fn encode(&self, kind: &Kind, object: &Value) -> Result<Bytes, StoreFailure> {
        let custom = kind.strategy.custom();
        let Some(custom) = custom.filter(|custom| custom.webhook().is_some()) else {
            return Ok(encode(kind, object));
        };

        let mut object = object.clone();
        set_meta(&mut object, "resourceVersion", None);
        let objects = std::slice::from_mut(&mut object);
        self.convert(kind, custom.stored_api_version(), objects)
            .await?;
        Ok(encode(kind, &object))
    }

    /// Converts an object between the versions in which a kind is served.
    ///
    /// # Errors
    /// If its webhook fails.
    pub(crate) async fn between(
        &self,
        from: &Kind,
        to: &Kind,
        object: &Value,
    ) -> Result<Value, StoreFailure> {
        let mut new = object.clone();
        if let Some(custom) = to.strategy.custom() {
            let api_version = to.api_version();
            self.convert(to, &api_version, std::slice::from_mut(&mut new))
                .await?;
            custom.finish_conversion(&mut new, &api_version);
            return Ok(new);
        }

        from.strategy.convert_to_storage(&mut new);
        let mut new = complete(to, new, 0);
        copy_metadata_field(object, &mut new, "resourceVersion");
        Ok(new)
    }

    /// Lets the kind's webhook, if it has one, convert stored objects to the kind's version.
    async fn convert_stored(&self, kind: &Kind, objects: &mut [Value]) -> Result<(), StoreFailure> {
        let custom = kind.strategy.custom();
        let Some(custom) = custom.filter(|custom| custom.webhook().is_some()) else {
            return Ok(());
        };

        for object in objects.iter_mut().filter(|object| object.is_object()) {
            custom.decode_stored(object);
        }
        self.convert(kind, &kind.api_version(), objects).await
    }

    /// Lets the kind's webhook, if it has one, convert those objects that are in another API version.
    pub(crate) async fn convert(
        &self,
        kind: &Kind,
        api_version: &str,
        objects: &mut [Value],
    ) -> Result<(), StoreFailure> {
        let Some(webhook) = webhook(kind) else {
            return Ok(());
        };

        let is_other =
            |object: &&mut Value| object.is_object() && text(object, "/apiVersion") != api_version;
        let mut others: Vec<&mut Value> = objects.iter_mut().filter(is_other).collect();

        for batch in others.chunks_mut(limits::OBJECTS_PER_CONVERSION_MAX) {
            let old: Vec<&Value> = batch.iter().map(|object| &**object).collect();
            let converted = self.call(webhook, api_version, &old).await.map_err(|why| {
                let from = text(old[0], "/apiVersion");
                StoreFailure::Conversion(format!(
                    "conversion webhook for {from}, Kind={} {why}",
                    kind.kind
                ))
            })?;
            for (object, new) in batch.iter_mut().zip(converted) {
                **object = new;
            }
        }
        Ok(())
    }

    async fn call(
        &self,
        webhook: &ConversionWebhook,
        api_version: &str,
        objects: &[&Value],
    ) -> Result<Vec<Value>, WebhookError> {
        let webhooks = self.webhooks.get().ok_or(WebhookError::Starting)?;

        let uid = clock::new_uid();
        let review = webhook.review(&uid, api_version, objects);
        let answer = webhooks
            .post(
                &webhook.client_config,
                &review,
                limits::CONVERSION_TIMEOUT.into(),
            )
            .await?;
        webhook
            .converted(&uid, api_version, objects, answer)
            .map_err(WebhookError::InvalidAnswer)
    }
}

fn webhook(kind: &Kind) -> Option<&ConversionWebhook> {
    kind.strategy.custom().and_then(CustomResource::webhook)
}
