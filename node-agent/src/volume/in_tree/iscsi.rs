//! Logs in to iSCSI targets with open-iscsi's `iscsiadm`.
//!
//! A volume names its target and portals, so there is no discovery. Sessions scan only for the LUNs
//! of volumes. The kernel's list of their disks then tells when a session is no longer needed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use futures::future::join_all;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ISCSIPersistentVolumeSource;
use kontiki_rules::csi::hash;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::InTreeError;
use super::scsi::{self, Disks, ScsiLun, attribute, names};
use crate::io::spawn_blocking;
use crate::limits::{CSI_CALL_TIMEOUT, ISCSI_PORTALS_MAX};
use crate::volume::program::{self, ProgramError};

const SESSIONS: &str = "/sys/class/iscsi_session";
const DEFAULT_PORT: u16 = 3260;
const CHAP_KEYS: [&str; 4] = [
    "node.session.auth.username",
    "node.session.auth.password",
    "node.session.auth.username_in",
    "node.session.auth.password_in",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lun {
    /// The portals, as [`portal`] writes them.
    portals: Vec<String>,
    iqn: String,
    number: i32,
    iface: String,
    initiator_name: Option<String>,
}

#[derive(Clone)]
struct Session {
    id: String,
    portal: String,
}

type Setting<'a> = (&'a str, &'a str);

impl Lun {
    pub(super) fn new(source: &ISCSIPersistentVolumeSource) -> Result<Self, InTreeError> {
        let all = source
            .portals
            .iter()
            .flatten()
            .chain([&source.target_portal]);
        let mut portals = all
            .map(|text| parse_portal(text))
            .collect::<Result<Vec<_>, _>>()?;
        portals.sort();
        portals.dedup();
        if portals.len() > ISCSI_PORTALS_MAX {
            return Err(InTreeError::Invalid("the number of portals"));
        }

        let iface = source
            .iscsi_interface
            .as_deref()
            .filter(|name| !name.is_empty());
        let initiator = source
            .initiator_name
            .as_deref()
            .filter(|name| !name.is_empty());
        Ok(Self {
            portals,
            iqn: word(&source.iqn, "iqn")?,
            number: source.lun,
            iface: word(iface.unwrap_or("default"), "iscsiInterface")?,
            initiator_name: initiator
                .map(|name| word(name, "initiatorName"))
                .transpose()?,
        })
    }

    pub(super) fn iqn(&self) -> &str {
        &self.iqn
    }

    /// Two arrays may give their targets the same name, so the portals count too.
    pub(super) fn identity(&self) -> String {
        let portals = self.portals.join(",");
        format!("{} at {portals} by {}", self.name(), self.session_iface())
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let shares_portal = self.portals.iter().any(|it| other.portals.contains(it));
        shares_portal && self.name() == other.name()
    }

    fn name(&self) -> String {
        format!("LUN {} of {}", self.number, self.iqn)
    }

    /// One portal that works is enough.
    pub(super) async fn connect(
        &self,
        secrets: &BTreeMap<String, ByteString>,
    ) -> Result<PathBuf, InTreeError> {
        let settings = node_settings(secrets)?;
        let iface = self.session_iface();

        if let Some(initiator) = &self.initiator_name
            && !has_session(&iface).await?
        {
            self.clone_iface(&iface, initiator).await?;
        }

        let existing = self.read(Self::sessions).await?;
        let mut logins = Vec::new();
        for portal in &self.portals {
            if !existing.iter().any(|session| session.portal == *portal) {
                logins.push(log_in(self.node(portal, &iface), &settings));
            }
        }
        let outcomes = join_all(logins).await;

        let sessions = self.read(Self::sessions).await?;
        for error in outcomes.into_iter().filter_map(Result::err) {
            if sessions.is_empty() {
                return Err(error);
            }
            tracing::warn!(%error, iqn = self.iqn, "cannot log in to one of the target's portals");
        }

        for host in self.read(Self::hosts).await? {
            scsi::scan(&host, format!("- - {}", self.number)).await?;
        }

        let device = scsi::await_device(self, sessions.len() > 1).await?;
        device.ok_or_else(|| InTreeError::NoDisk(self.name()))
    }

    /// Ends the sessions that have no disk left.
    pub(super) async fn log_out(&self) -> Result<(), InTreeError> {
        let iface = self.session_iface();
        for session in self.read(Self::sessions).await? {
            if session.is_idle().await? {
                iscsiadm(&["-m", "session", "-r", &session.id], &["--logout"]).await?;
                delete(&self.node(&session.portal, &iface)).await;
            }
        }

        if self.initiator_name.is_some() && !has_session(&iface).await? {
            delete(&["-m", "iface", "-I", &iface]).await;
        }
        Ok(())
    }

    /// Runs a method that reads sysfs on the blocking pool.
    async fn read<T: Send + 'static>(&self, method: fn(&Self) -> T) -> Result<T, InTreeError> {
        let lun = self.clone();
        Ok(spawn_blocking(move || method(&lun)).await?)
    }

    /// Lists the SCSI hosts of the LUN's sessions.
    fn hosts(&self) -> Vec<String> {
        self.sessions().iter().filter_map(Session::host).collect()
    }

    /// Returns only the sessions of the LUN's iface: to another initiator, the same number may be
    /// another disk.
    fn sessions(&self) -> Vec<Session> {
        let session = |name: String| {
            let id = name.strip_prefix("session")?.to_owned();
            let connection = format!("/sys/class/iscsi_connection/connection{id}:0");
            let host = attribute(format!("{connection}/persistent_address"));
            let port = attribute(format!("{connection}/persistent_port"));

            let portal = portal(&host, port.parse().ok()?);
            let iqn = attribute(format!("{SESSIONS}/{name}/targetname"));
            let iface = attribute(format!("{SESSIONS}/{name}/ifacename"));
            let is_its =
                iqn == self.iqn && iface == self.session_iface() && self.portals.contains(&portal);
            is_its.then_some(Session { id, portal })
        };
        names(SESSIONS).into_iter().filter_map(session).collect()
    }

    /// The arguments that select a node record.
    fn node<'a>(&'a self, portal: &'a str, iface: &'a str) -> [&'a str; 8] {
        ["-m", "node", "-T", &self.iqn, "-p", portal, "-I", iface]
    }

    /// open-iscsi takes the initiator's name from the iface, so another name needs a clone.
    fn session_iface(&self) -> String {
        match &self.initiator_name {
            Some(initiator) => {
                format!("kontiki-{:.32}", hash(&[&self.iface, &self.iqn, initiator]))
            }
            None => self.iface.clone(),
        }
    }

    async fn clone_iface(&self, name: &str, initiator: &str) -> Result<(), InTreeError> {
        const INITIATOR: &str = "iface.initiatorname";

        let shown = iscsiadm(&["-m", "iface", "-I", &self.iface], &["-o", "show"]).await?;
        let mut settings: Vec<_> = shown
            .lines()
            .filter_map(|line| line.split_once(" = "))
            .collect();
        settings.retain(|(key, value)| {
            *value != "<empty>" && !["iface.iscsi_ifacename", INITIATOR].contains(key)
        });
        settings.push((INITIATOR, initiator));

        create(&["-m", "iface", "-I", name], &settings).await
    }
}

impl ScsiLun for Lun {
    fn disks(&self) -> Disks {
        self.sessions()
            .iter()
            .flat_map(|session| session.disks(Some(self.number)))
            .collect()
    }
}

impl Session {
    /// Whether the session has no disk of any LUN.
    async fn is_idle(&self) -> Result<bool, InTreeError> {
        let session = self.clone();
        Ok(spawn_blocking(move || session.disks(None).is_empty()).await?)
    }

    fn host(&self) -> Option<String> {
        scsi::resolve(format!("{SESSIONS}/session{}/device/..", self.id))
    }

    /// Finds the disks, which are in `targetH:C:T/H:C:T:LUN/block`.
    fn disks(&self, lun: Option<i32>) -> Disks {
        let session = format!("{SESSIONS}/session{}/device", self.id);
        let mut disks = Disks::new();

        for target in names(&session) {
            for unit in names(format!("{session}/{target}")) {
                if lun.is_none_or(|lun| unit.ends_with(&format!(":{lun}"))) {
                    disks.extend(names(format!("{session}/{target}/{unit}/block")));
                }
            }
        }
        disks
    }
}

/// Targets of the same name share a cloned iface, whatever their portals are.
async fn has_session(iface: &str) -> Result<bool, InTreeError> {
    let iface = iface.to_owned();
    let uses_it = move |name: &String| attribute(format!("{SESSIONS}/{name}/ifacename")) == iface;
    Ok(spawn_blocking(move || names(SESSIONS).iter().any(uses_it)).await?)
}

async fn log_in(node: [&str; 8], settings: &[Setting<'_>]) -> Result<(), InTreeError> {
    create(&node, settings).await?;

    let logged_in = iscsiadm(&node, &["--login"]).await;
    if logged_in.is_err() {
        // The record has the password.
        delete(&node).await;
    }
    logged_in.map(drop)
}

fn node_settings(secrets: &BTreeMap<String, ByteString>) -> Result<Vec<Setting<'_>>, InTreeError> {
    let mut settings = Vec::new();
    for key in CHAP_KEYS {
        let Some(value) = secrets.get(key).filter(|value| !value.0.is_empty()) else {
            continue;
        };

        // A record has one setting in each line.
        let text = str::from_utf8(&value.0)
            .ok()
            .map(|text| text.trim_end_matches(['\r', '\n']));
        let text = text.filter(|text| !text.contains(char::is_control));
        settings.push((key, text.ok_or(InTreeError::Invalid(key))?));
    }
    if !settings.is_empty() {
        settings.push(("node.session.auth.authmethod", "CHAP"));
    }

    settings.extend([
        // After a reboot, the volume may belong to another node.
        ("node.startup", "manual"),
        ("node.session.scan", "manual"),
        // The default would wait two minutes for a portal that is down.
        ("node.session.initial_login_retry_max", "1"),
    ]);
    Ok(settings)
}

/// Replaces a record in open-iscsi's database.
async fn create(record: &[&str], settings: &[Setting<'_>]) -> Result<(), InTreeError> {
    delete(record).await;
    iscsiadm(record, &["-o", "new"]).await?;

    let mut update = vec!["-o", "update"];
    for (key, value) in settings {
        update.extend(["-n", key, "-v", value]);
    }
    iscsiadm(record, &update).await.map(drop)
}

/// Deletes a record. That fails for a record that does not exist, or that a session uses.
async fn delete(record: &[&str]) {
    let _ = iscsiadm(record, &["-o", "delete"]).await;
}

async fn iscsiadm(record: &[&str], operation: &[&str]) -> Result<String, InTreeError> {
    let mut command = Command::new("iscsiadm");
    match program::run(command.args(record).args(operation), CSI_CALL_TIMEOUT).await {
        Err(ProgramError::Start(_, error)) if error.kind() == ErrorKind::NotFound => {
            Err(InTreeError::NoInitiator)
        }
        output => Ok(output?),
    }
}

fn parse_portal(text: &str) -> Result<String, InTreeError> {
    const FIELD: &str = "the address of a portal";

    let has_port = !text.ends_with(']') && text.parse::<Ipv6Addr>().is_err();
    let (host, port) = match text.rsplit_once(':').filter(|_| has_port) {
        Some((host, port)) => (host, port.parse().map_err(|_| InTreeError::Invalid(FIELD))?),
        None => (text, DEFAULT_PORT),
    };
    Ok(portal(&word(host.trim_matches(['[', ']']), FIELD)?, port))
}

fn portal(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

/// open-iscsi makes file names and lines of configuration from these.
fn word(text: &str, field: &'static str) -> Result<String, InTreeError> {
    let is_allowed = |letter: char| letter.is_alphanumeric() || ".-_:".contains(letter);
    if text.is_empty() || text.starts_with(['.', '-']) || !text.chars().all(is_allowed) {
        return Err(InTreeError::Invalid(field));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_portal_has_one_spelling() {
        for (text, expected) in [
            ("192.0.2.1", "192.0.2.1:3260"),
            ("san.example:860", "san.example:860"),
            ("2001:DB8:0::1", "[2001:db8::1]:3260"),
            ("[::1]", "[::1]:3260"),
            ("[::1]:860", "[::1]:860"),
        ] {
            assert_eq!(parse_portal(text).unwrap(), expected);
        }
    }

    #[test]
    fn no_field_becomes_a_path_an_option_or_a_setting() {
        for field in ["targetPortal", "iqn", "iscsiInterface", "initiatorName"] {
            let is_accepted = |text| {
                let mut source = json!({"targetPortal": "a", "iqn": "iqn.a:b", "lun": 0});
                source[field] = json!(text);
                Lun::new(&serde_json::from_value(source).unwrap()).is_ok()
            };

            assert!(is_accepted("iqn.2026-01.example:1"), "{field}");
            for text in ["..", "iqn.a/../../b", "--login", "a\nb", "a b", "a,1"] {
                assert!(!is_accepted(text), "{field}: {text}");
            }
        }

        let secrets = |text: &str| [(CHAP_KEYS[1].to_owned(), ByteString(text.into()))].into();
        assert_eq!(node_settings(&secrets("a b\r\n")).unwrap()[0].1, "a b");
        assert!(node_settings(&secrets("a\nb = c")).is_err());
    }
}
