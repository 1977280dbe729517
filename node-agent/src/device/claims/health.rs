//! What a driver has reported of its devices' health, and how a pod's status shows it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ResourceHealth, ResourceStatus};

use super::messages::{Device, DeviceHealth, DeviceId};
use super::records::Granted;
use crate::limits::{DRA_HEALTH_DEVICES_MAX, DRA_HEALTH_MESSAGE_BYTES_MAX, DRA_HEALTH_TIMEOUT};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Unknown,
    Healthy,
    Unhealthy,
}

impl Health {
    /// Reads a `HealthStatus` of the drivers' protocol.
    fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Healthy,
            2 => Self::Unhealthy,
            _ => Self::Unknown,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown",
            Self::Healthy => "Healthy",
            Self::Unhealthy => "Unhealthy",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Report {
    health: Health,
    message: Option<String>,
}

/// The latest report on each device of a driver.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<DeviceId, Entry>);

#[derive(Debug)]
struct Entry {
    report: Report,
    /// `None` if the timeout reaches beyond the clock's range.
    expiry: Option<Instant>,
}

impl Reports {
    /// Adds these, and drops what has expired. Returns whether a status may have changed.
    pub(super) fn update(&mut self, listed: Vec<DeviceHealth>, now: Instant) -> bool {
        let count = self.0.len();
        self.0
            .retain(|_, entry| entry.expiry.is_none_or(|at| now < at));
        let mut is_changed = self.0.len() < count;

        for listed in listed {
            if self.0.len() >= DRA_HEALTH_DEVICES_MAX && !self.0.contains_key(&listed.device) {
                continue;
            }
            let report = Report {
                health: Health::from_number(listed.health),
                message: Some(shortened(listed.message)).filter(|text| !text.is_empty()),
            };
            let timeout = match listed.timeout_s {
                ..=0 => DRA_HEALTH_TIMEOUT,
                seconds => Duration::from_secs(seconds.unsigned_abs()),
            };

            is_changed |= self
                .0
                .get(&listed.device)
                .is_none_or(|old| old.report != report);
            let expiry = now.checked_add(timeout);
            self.0.insert(listed.device, Entry { report, expiry });
        }
        is_changed
    }

    pub(super) fn get(&self, device: &Device) -> Option<Report> {
        let id = DeviceId {
            pool: device.pool.clone(),
            name: device.name.clone(),
        };
        self.0.get(&id).map(|entry| entry.report.clone())
    }
}

fn shortened(message: String) -> String {
    const MARK: &str = "...";
    if message.len() <= DRA_HEALTH_MESSAGE_BYTES_MAX {
        return message;
    }

    let end = message.floor_char_boundary(DRA_HEALTH_MESSAGE_BYTES_MAX - MARK.len());
    [&message[..end], MARK].concat()
}

/// A container's `allocatedResourcesStatus`. `report` takes a driver and its device.
pub(super) fn statuses(
    granted: Vec<Granted>,
    report: impl Fn(&str, &Device) -> Option<Report>,
) -> Vec<ResourceStatus> {
    let health = |(driver, device): &(String, Device)| {
        let report = report(driver, device);
        let health = report.as_ref().map_or(Health::Unknown, |it| it.health);
        let full_name = || format!("{driver}/{}/{}", device.pool, device.name);
        ResourceHealth {
            resource_id: device.cdi_ids.first().cloned().unwrap_or_else(full_name),
            health: Some(health.name().to_owned()),
            message: report.and_then(|report| report.message),
        }
    };

    let status = |granted: Granted| {
        let name = granted.status_name?;
        let mut resources: Vec<_> = granted.devices.iter().map(health).collect();
        // The API refuses the whole status if an id is repeated.
        resources.sort_by(|one, other| one.resource_id.cmp(&other.resource_id));
        resources.dedup_by(|one, other| one.resource_id == other.resource_id);

        (!resources.is_empty()).then_some(ResourceStatus {
            name,
            resources: Some(resources),
        })
    };
    granted.into_iter().filter_map(status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_shortened_and_lasts_until_its_timeout() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let unhealthy = |timeout_s| {
            vec![DeviceHealth {
                health: 2,
                timeout_s,
                message: "é".repeat(600),
                ..DeviceHealth::default()
            }]
        };
        let mut reports = Reports::default();

        assert!(reports.update(unhealthy(i64::MAX), at(0)));
        assert!(!reports.update(unhealthy(-1), at(100)));
        assert!(!reports.update(Vec::new(), at(129)));
        let report = reports.get(&Device::default()).unwrap();
        assert_eq!(report.health.name(), "Unhealthy");
        assert_eq!(report.message, Some("é".repeat(510) + "..."));

        assert!(reports.update(Vec::new(), at(130)));
        assert_eq!(reports.get(&Device::default()), None);
    }
}
