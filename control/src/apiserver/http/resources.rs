//! Answers authorized requests for [`objects`], their [`subresources`], and watches.

mod apply;
pub(super) mod connect;
mod eviction;
mod log;
pub(super) mod objects;
mod patch;
mod proxy;
mod scale;
pub(super) mod subresources;
mod watch;

use std::sync::Arc;

use kontiki_auth::authentication::token::SigningKey;
use tokio_util::sync::CancellationToken;

use super::backends::Backends;
use super::gate::Gate;
use super::monitoring::Monitoring;
use crate::apiserver::api::Api;
use crate::apiserver::pace::Announcer;

pub(crate) struct Resources {
    pub api: Api,
    pub pace: Arc<Announcer>,
    pub gate: Arc<Gate>,
    pub backends: Arc<Backends>,
    pub monitoring: Arc<Monitoring>,
    /// This key is for the tokens of ServiceAccounts.
    pub signing_key: Arc<SigningKey>,
    /// Ends open watches.
    pub shutdown: CancellationToken,
}
