//! The server certificate of an agent that runs with `--kubeconfig`.
//!
//! Its own certificate may lack its address, which clients such as Prometheus verify. So it asks
//! for one that has it, and keeps that in memory. Towards the API it stays with the file's, so that
//! revoking the kubeconfig locks it out.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use kontiki_admin::machine;
use kontiki_auth::pki::{Identity, names_address, renewal_time};
use kontiki_control::join::client::Agent;
use kontiki_node_agent::agent::ClusterAccess;
use kontiki_rules::backoff::Backoff;
use tokio::sync::watch;

use super::credentials::joined_of;

const RETRY_INTERVAL_FIRST: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Ends if the certificate has the address already, or the servers do not grant it.
pub async fn keep_address(access: watch::Sender<ClusterAccess>, address: IpAddr) {
    let own = joined_of(&access.borrow());
    if address.is_loopback() || names_address(&own.identity.cert_pem, address) {
        return;
    }

    let intervals = Backoff::new(RETRY_INTERVAL_FIRST, RETRY_INTERVAL_MAX);
    let mut failures = 0;
    loop {
        let pause = match Agent(&own)
            .renew_at(Some(address))
            .await
            .map(|renewed| renewed.identity)
        {
            Ok(Identity { cert_pem, key_pem }) if names_address(&cert_pem, address) => {
                let due = renewal_time(&cert_pem).unwrap_or(SystemTime::UNIX_EPOCH);
                access.send_modify(|access| {
                    access.certificate = cert_pem.into();
                    access.key = key_pem.into();
                });
                failures = 0;

                machine::wait_during(SystemTime::now()..due).await;
                // Still pause, so that a certificate that is due at once causes no busy loop.
                RETRY_INTERVAL_FIRST
            }
            Err(error) if error.is_temporary() => {
                failures += 1;
                intervals.delay(failures)
            }
            Ok(_) => {
                return tracing::info!(%address, "the node's certificate is not valid for its address");
            }
            Err(error) => {
                return tracing::info!(%address, %error, "cannot get a certificate for the node's address");
            }
        };
        tokio::time::sleep(pause).await;
    }
}
