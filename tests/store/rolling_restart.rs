//! A rolling restart is invisible to clients: each member in turn is stopped and started again,
//! during writes.
//!
//! etcdctl watches and writes through all endpoints; another client lists and watches like a
//! Kubernetes informer. There are no errors, and every change is delivered once and in order.
//!
//! xtask: slow, guard, alone

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::store::StoreCluster;
use crate::support::{Background, Etcdctl, text, wait_for};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use tonic::transport::Channel;
use tonic::{Code, Status};

const PREFIX: &str = "r/";
const PREFIX_END: &str = "r0";
const TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS: usize = 2;

/// The keys that `etcdctl watch` reports, up to `last`.
fn watched_keys(mut watch: Background, last: &str) -> Vec<String> {
    let mut keys = Vec::new();
    while keys.last().is_none_or(|key| key != last) {
        assert_eq!(watch.line(), "PUT");
        keys.push(watch.line());
        assert_eq!(watch.line(), "v");
    }
    keys
}

/// Puts the key `leased` with a lease, which the returned etcdctl keeps alive.
fn hold_lease(etcdctl: &Etcdctl) -> Background {
    let granted = etcdctl.run(&["lease", "grant", "10"]);
    let id = granted.split_whitespace().nth(1).unwrap();
    etcdctl.run(&["put", "leased", "v", "--lease", id]);
    etcdctl.background(&["lease", "keep-alive", id])
}

/// The acknowledged writes: key → revision.
#[derive(Default)]
struct Writing {
    stop: AtomicBool,
    acknowledged: Mutex<BTreeMap<String, i64>>,
    count: AtomicUsize,
}

impl Writing {
    fn record(&self, key: String, revision: i64) {
        assert_eq!(
            self.acknowledged.lock().unwrap().insert(key, revision),
            None
        );
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    async fn progress(&self, writes: usize) {
        let target = self.count.load(Ordering::SeqCst) + writes;
        let reached = async {
            while self.count.load(Ordering::SeqCst) < target {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, reached)
            .await
            .expect("no further writes were acknowledged");
    }
}

/// Runs `etcdctl put` in a loop, each with new connections.
fn write_with_etcdctl(etcdctl: &Etcdctl, writing: &Writing) {
    for n in 0.. {
        if writing.is_stopped() {
            return;
        }
        let key = format!("{PREFIX}etcdctl/{n:06}");
        let answer = etcdctl.json(&["put", &key, "v"]);
        writing.record(key, answer["header"]["revision"].as_i64().unwrap());
    }
}

/// Whether the connection closed before the request was sent, in which case clients retry on
/// another one.
fn was_never_sent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        let refused = error
            .downcast_ref::<std::io::Error>()
            .map(std::io::Error::kind);
        let cancelled = error
            .downcast_ref::<hyper::Error>()
            .is_some_and(hyper::Error::is_canceled);
        let left_out = error.downcast_ref::<h2::Error>().is_some_and(|error| {
            error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
        });
        if refused == Some(std::io::ErrorKind::ConnectionRefused) || cancelled || left_out {
            return true;
        }
        source = error.source();
    }
    false
}

/// Writes through persistent connections. Any error from a server fails the test.
async fn write(writer: usize, channels: Vec<Channel>, writing: Arc<Writing>) {
    let mut member = writer;
    for n in 0.. {
        let key = format!("{PREFIX}{writer}/{n:06}");
        loop {
            if writing.is_stopped() {
                return;
            }
            let put = pb::PutRequest {
                key: key.clone().into(),
                value: "v".into(),
                ..Default::default()
            };
            let sent = Instant::now();
            match KvClient::new(channels[member % channels.len()].clone())
                .put(put)
                .await
            {
                Ok(answer) => {
                    break writing.record(key, answer.into_inner().header.unwrap().revision);
                }
                Err(status) if was_never_sent(&status) => member += 1,
                Err(status) => panic!("writer {writer}, after {:?}: {status:?}", sent.elapsed()),
            }
        }
    }
}

/// Lists, then watches, and resumes the watch at another member when it ends. Returns key →
/// revision.
async fn inform(channels: Vec<Channel>, last: &str) -> BTreeMap<String, i64> {
    let everything = pb::RangeRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        ..Default::default()
    };
    let listed = KvClient::new(channels[0].clone())
        .range(everything)
        .await
        .unwrap()
        .into_inner();
    let mut seen: BTreeMap<String, i64> = listed
        .kvs
        .iter()
        .map(|kv| (text(&kv.key), kv.mod_revision))
        .collect();
    let mut revision = listed.header.unwrap().revision;
    for member in 0.. {
        let ended = follow(
            &channels[member % channels.len()],
            &mut revision,
            &mut seen,
            last,
        )
        .await;
        let Err(status) = ended else { break };
        // etcd's client resumes a watch after these errors, but not after "no leader".
        let resumes =
            matches!(status.code(), Code::Unavailable | Code::Internal) || was_never_sent(&status);
        assert!(
            resumes && !status.message().contains("no leader"),
            "the watch ended: {status:?}"
        );
    }
    seen
}

async fn follow(
    channel: &Channel,
    revision: &mut i64,
    seen: &mut BTreeMap<String, i64>,
    last: &str,
) -> Result<(), Status> {
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision: *revision + 1,
        ..Default::default()
    };
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    sender
        .send(pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        })
        .await
        .unwrap();
    let mut request = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(requests));
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    let mut stream = WatchClient::new(channel.clone())
        .watch(request)
        .await?
        .into_inner();
    while !seen.contains_key(last) {
        let response = stream
            .message()
            .await?
            .expect("the watch ended without an error");
        assert!(!response.canceled, "{response:?}");
        for event in response.events {
            let kv = event.kv.unwrap();
            assert!(
                kv.mod_revision > *revision,
                "revision {} after {revision}",
                kv.mod_revision
            );
            *revision = kv.mod_revision;
            assert_eq!(
                seen.insert(text(&kv.key), kv.mod_revision),
                None,
                "{} was delivered twice",
                text(&kv.key)
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_is_invisible_to_clients() {
    let mut cluster = StoreCluster::start(3).await;
    let etcdctl = cluster.etcdctl(&[0, 1, 2]);
    let mut watch = etcdctl.background(&["watch", PREFIX, "--prefix"]);
    // A watch without events has no revision to resume from after a restart.
    let mut first = 0;
    wait_for("etcdctl watch to start", TIMEOUT, || {
        first += 1;
        etcdctl.run(&["put", &format!("{PREFIX}begin/{first}"), "v"]);
        (!watch.is_silent()).then_some(())
    });
    let mut lease = hold_lease(&etcdctl);
    let last = format!("{PREFIX}end");
    let channels: Vec<Channel> = cluster.channels();
    let informer = tokio::spawn({
        let (channels, last) = (channels.clone(), last.clone());
        async move { inform(channels, &last).await }
    });
    let writing = Arc::new(Writing::default());
    let writers: Vec<_> = (0..3)
        .map(|i| tokio::spawn(write(i, channels.clone(), writing.clone())))
        .collect();

    let with_etcdctl = std::thread::spawn({
        let writing = writing.clone();
        let etcdctl = etcdctl.clone();
        move || write_with_etcdctl(&etcdctl, &writing)
    });

    for member in (0..ROUNDS).flat_map(|_| 0..3) {
        writing.progress(100).await;
        cluster.process(member).terminate(TIMEOUT);
        cluster.forget(member);
        writing.progress(100).await;
        cluster.start_member(member);
        cluster.await_ready(member).await;
    }

    writing.stop.store(true, Ordering::SeqCst);
    for writer in writers {
        writer.await.unwrap();
    }
    with_etcdctl.join().unwrap();
    assert!(lease.process.is_running(), "the keep-alive has ended");
    etcdctl.check(&["get", "leased"], "leased\nv\n");
    etcdctl.run(&["put", &last, "v"]);
    let informed = informer.await.unwrap();
    let acknowledged = writing.acknowledged.lock().unwrap();
    for (key, revision) in &*acknowledged {
        assert_eq!(informed.get(key), Some(revision), "{key} at the informer");
    }
    let watched = watched_keys(watch, &last);
    let mut expected: Vec<(&i64, &String)> = informed
        .iter()
        .map(|(key, revision)| (revision, key))
        .collect();
    expected.sort();
    let begun = expected
        .iter()
        .position(|(_, key)| **key == watched[0])
        .unwrap();
    let expected: Vec<&String> = expected[begun..].iter().map(|(_, key)| *key).collect();
    assert!(
        watched.iter().eq(expected),
        "etcdctl watch reported {} of {} changes",
        watched.len(),
        informed.len()
    );
    println!(
        "{} writes during {} restarts",
        acknowledged.len(),
        3 * ROUNDS
    );
}
