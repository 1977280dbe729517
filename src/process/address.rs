//! Restarts a server or an agent when its machine's address changes. Listeners, certificates and
//! what the cluster knows of the machine all depend on it.
//!
//! The address that remains while a cable is pulled may be a floating one of another program.
//! Nothing marks it as such, so the process returns to the address that it has lost once that is
//! back.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_admin::layout::LOST_ADDRESS_FILE;
use kontiki_admin::machine::is_own;
use kontiki_data_dir::durable;
use tokio_util::sync::CancellationToken;

use super::signals::restart;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The address that this process last had to give up. The record outlasts the return, since routes
/// may keep preferring the other address.
pub struct LostAddress {
    file: PathBuf,
    address: Option<IpAddr>,
}

impl LostAddress {
    pub fn open(data_dir: &Path) -> Self {
        let file = data_dir.join(LOST_ADDRESS_FILE);
        let address = std::fs::read_to_string(&file)
            .ok()
            .and_then(|text| text.trim().parse().ok());
        Self { file, address }
    }

    /// The address, if the machine has it again.
    pub fn returned(&self) -> Option<IpAddr> {
        self.address.filter(|address| is_own(*address))
    }

    /// Records a move, unless it is the return.
    pub fn record(&mut self, old: IpAddr, new: IpAddr) {
        if old == new || old.is_loopback() || self.address == Some(new) {
            return;
        }

        self.address = Some(old);
        if let Err(error) = durable::write(&self.file, old.to_string().as_bytes()) {
            tracing::warn!(%error, "cannot record the address that this machine has lost");
        }
    }

    /// For an address that an administrator has chosen.
    pub fn forget(self) {
        if self.address.is_some()
            && let Err(error) = std::fs::remove_file(&self.file)
        {
            tracing::warn!(%error, "cannot forget the address that this machine has lost");
        }
    }
}

/// Restarts the program once the `lost` address is back, or once the machine has lost `current`, or
/// had none, and `find` returns another.
pub fn restart_on_move(
    current: IpAddr,
    mut lost: LostAddress,
    find: impl Fn() -> Option<IpAddr> + Send + 'static,
    shutdown: CancellationToken,
) -> Result<()> {
    let watch = move || {
        while !shutdown.is_cancelled() {
            std::thread::sleep(CHECK_INTERVAL);

            let best = lost
                .returned()
                .or_else(|| is_own(current).then_some(current))
                .or_else(&find);
            if let Some(new) = best.filter(|new| *new != current && !new.is_loopback()) {
                tracing::warn!(old = %current, %new, "this machine's address has changed: restarting");
                lost.record(current, new);
                restart(&shutdown);
            }
        }
    };

    // `find` may wait for DNS.
    std::thread::Builder::new()
        .name("address".into())
        .spawn(watch)
        .map(drop)
        .context("cannot start a thread")
}
