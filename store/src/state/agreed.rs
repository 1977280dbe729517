//! Cluster-wide settings that are replicated besides the keys: alarms, the cluster version, a
//! downgrade in progress.
//!
//! Stored as a few records in [`Family::Meta`], written in the same batch as the entry that changed
//! them.

use kontiki_api::etcdserverpb as pb;
use prost::Message;

use super::OpenError;
use crate::engine::{Batch, Engine, Family, Step};
use crate::ids::MemberId;
use crate::maintenance::alarms::{Alarm, Alarms, Cause};
use crate::maintenance::version::Version;

/// Cheap to clone: it holds a handful of entries at most.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Agreed {
    pub alarms: Alarms,
    /// The version that all members support; `None` until the leader has determined it.
    pub cluster_version: Option<Version>,
    /// The target of a downgrade in progress.
    pub downgrade: Option<Version>,
}

const ALARM_KEY: &[u8] = b"alarm/";
const VERSION_KEY: &[u8] = b"cluster-version";
const DOWNGRADE_KEY: &[u8] = b"downgrade";

impl Agreed {
    pub(crate) fn load(engine: &Engine) -> Result<Self, OpenError> {
        let mut alarms = Alarms::default();
        engine.scan(Family::Meta, ALARM_KEY, &mut |key, value| {
            let Some(id) = key.strip_prefix(ALARM_KEY) else {
                return Ok(Step::Stop);
            };
            let (alarm, cause) = decode_alarm(id, value)
                .ok_or_else(|| OpenError::Damaged("unknown format of an alarm".to_owned()))?;
            alarms.raise(alarm, cause);
            Ok::<_, OpenError>(Step::Next)
        })?;

        let version = |key: &[u8]| -> Result<Option<Version>, OpenError> {
            let Some(bytes) = engine.get(Family::Meta, key)? else {
                return Ok(None);
            };
            let version = std::str::from_utf8(&bytes).ok().and_then(Version::parse);
            version
                .map(Some)
                .ok_or_else(|| OpenError::Damaged("unknown format of a version".to_owned()))
        };

        Ok(Self {
            alarms,
            cluster_version: version(VERSION_KEY)?,
            downgrade: version(DOWNGRADE_KEY)?,
        })
    }

    /// Returns the downgrade as reported by `Status`.
    pub fn downgrade_info(&self) -> pb::DowngradeInfo {
        pb::DowngradeInfo {
            enabled: self.downgrade.is_some(),
            target_version: self
                .downgrade
                .map(|target| target.to_string())
                .unwrap_or_default(),
        }
    }
}

/// `kind 4 | member 8`, big-endian.
fn alarm_key(alarm: Alarm) -> Vec<u8> {
    let mut key = ALARM_KEY.to_vec();
    key.extend_from_slice(&alarm.kind.to_be_bytes());
    key.extend_from_slice(&alarm.member.0.to_be_bytes());
    key
}

fn decode_alarm(id: &[u8], value: &[u8]) -> Option<(Alarm, Cause)> {
    let (kind, member) = id.split_at_checked(4)?;
    let kind = i32::from_be_bytes(kind.try_into().ok()?);
    let member = MemberId(u64::from_be_bytes(member.try_into().ok()?));
    let [cause] = value else { return None };
    Some((Alarm { kind, member }, Cause::from_number(*cause)?))
}

pub(crate) fn put_alarm(batch: &mut Batch, alarm: Alarm, cause: Cause) {
    batch.put(Family::Meta, &alarm_key(alarm), &[cause.number()]);
}

pub(crate) fn delete_alarm(batch: &mut Batch, alarm: Alarm) {
    batch.delete(Family::Meta, &alarm_key(alarm));
}

pub(crate) fn put_cluster_version(batch: &mut Batch, version: Version) {
    batch.put(Family::Meta, VERSION_KEY, version.to_string().as_bytes());
}

pub(crate) fn put_downgrade(batch: &mut Batch, target: Option<Version>) {
    match target {
        Some(target) => batch.put(Family::Meta, DOWNGRADE_KEY, target.to_string().as_bytes()),
        None => batch.delete(Family::Meta, DOWNGRADE_KEY),
    }
}

/// The bytes to include in a hash of the whole state; identical on every member.
pub(crate) fn canonical(agreed: &Agreed) -> Vec<u8> {
    let mut bytes = Vec::new();
    for alarm in agreed
        .alarms
        .matching(pb::AlarmType::None as i32, MemberId(0))
    {
        bytes.extend_from_slice(&alarm.to_message().encode_to_vec());
    }

    bytes.extend_from_slice(&agreed.downgrade_info().encode_to_vec());
    let version = agreed
        .cluster_version
        .map(|version| version.to_string())
        .unwrap_or_default();
    bytes.extend_from_slice(version.as_bytes());
    bytes
}
