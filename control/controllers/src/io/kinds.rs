//! Follows the kinds that the server offers. Those of custom resources come and go while the
//! controllers run.

use std::collections::BTreeMap;

use futures::stream::select;
use futures::{FutureExt, StreamExt};
use kontiki_informers::resource::Resource;
use kontiki_informers::untyped::Untyped;
use kontiki_informers::watched::Watched;
use kontiki_rules::backoff::Backoff;
use kube::core::PartialObjectMeta;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Client};
use tokio::sync::watch::Sender;
use tokio_util::task::AbortOnDropHandle;

use super::discovery;
use super::measure::Kinds;
use super::watch::{Subscribers, WatchBackoff, watch_discovered};
use crate::limits;

/// Tells the controllers which kinds there are, and watches the metadata of all that are not
/// `cached` in full. Returns when the controllers have stopped.
pub(crate) async fn follow(
    client: Client,
    cached: Vec<Resource>,
    subscribers: Subscribers,
    kinds: Sender<Kinds>,
) {
    let changes = |resource: &Resource| {
        let api = Api::<PartialObjectMeta<Untyped>>::all_with(client.clone(), resource);
        watcher(api, watcher::Config::default())
            .backoff(WatchBackoff::default())
            .boxed()
    };
    let mut changes = select(
        changes(&Resource::CUSTOM_RESOURCE_DEFINITION),
        changes(&Resource::API_SERVICE),
    );

    let mut retries = Backoff::new(limits::WATCH_RETRY_FIRST, limits::WATCH_RETRY_MAX);
    let mut watches: BTreeMap<Resource, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let next = match discovery::discover(&client).await {
            Ok(served) => {
                kinds.send_replace(Kinds::new(
                    served.iter().map(|kind| kind.resource.clone()).collect(),
                ));
                // Before the first event of a new kind.
                if !subscribers.send(Watched::Kinds(served.clone())).await {
                    return;
                }

                // Watches end only with the controllers, which have just received something.
                assert!(
                    !watches.values().any(AbortOnDropHandle::is_finished),
                    "the watch of a kind has panicked"
                );

                let watched = served
                    .into_iter()
                    .filter(|kind| kind.watchable && !cached.contains(&kind.resource));
                let watched: Vec<Resource> = watched.map(|kind| kind.resource).collect();
                watches.retain(|resource, _| watched.contains(resource));
                for resource in watched {
                    watches.entry(resource).or_insert_with_key(|resource| {
                        AbortOnDropHandle::new(tokio::spawn(watch_discovered(
                            client.clone(),
                            resource.clone(),
                            subscribers.clone(),
                        )))
                    });
                }

                retries.reset();
                limits::DISCOVERY_PERIOD
            }
            Err(error) => {
                tracing::debug!(%error, "discovery failed, retrying");
                retries.next_delay()
            }
        };

        if tokio::time::timeout(next, changes.next()).await.is_ok() {
            // Changes often come together. Those during the pause start another round, because the
            // server publishes a kind only shortly after its definition is accepted.
            while let Some(Some(_)) = changes.next().now_or_never() {}
            tokio::time::sleep(limits::DISCOVERY_DELAY).await;
        }
    }
}
