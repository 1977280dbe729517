//! Calls between members over loopback.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::admission::Admission;
use super::client::{Client, Clients, call_url};
use super::dial::Dialer;
use super::handshake::Refusal;
use super::keys::Keyring;
use super::{Answer, Deferred, Identity, JOINER, Kind, Lane, PeerError, Service, server};
use crate::cluster::Address as PeerAddress;
use crate::ids::{ClusterId, MemberId};
use crate::io::network::{Network, Tcp};
use crate::limits::PEER_HANDSHAKES_MAX;
use crate::url::{Address, Url};

const SERVER: Identity = Identity {
    cluster: ClusterId(1),
    member: MemberId(0xb),
};
const SECOND: Duration = Duration::from_secs(1);

/// Echoes calls, but rejects votes, and holds appends back until released.
#[derive(Default)]
struct Echo {
    release: Arc<Notify>,
    disconnected: Arc<Notify>,
    /// The peer URLs that the cluster has for its members.
    urls: Mutex<BTreeMap<MemberId, String>>,
}

impl Service for Echo {
    fn call(
        &self,
        _from: MemberId,
        kind: Kind,
        body: Bytes,
        _later: Deferred,
    ) -> BoxFuture<'static, Option<Answer>> {
        let release = self.release.clone();
        async move {
            Some(match kind {
                Kind::Append => {
                    release.notified().await;
                    Ok(body)
                }
                Kind::Vote => Err("no".to_owned()),
                _ => Ok(body),
            })
        }
        .boxed()
    }

    fn connected(&self, _member: MemberId) {}

    fn disconnected(&self, _member: MemberId) {
        self.disconnected.notify_one();
    }

    fn is_removed(&self, member: MemberId) -> bool {
        member == MemberId(0xc)
    }

    fn peer_urls(&self, member: Option<MemberId>) -> BoxFuture<'static, Vec<String>> {
        let urls = self.urls.lock();
        let wanted = urls
            .iter()
            .filter(|(id, _)| member.is_none_or(|member| member == **id));
        std::future::ready(wanted.map(|(_, url)| url.clone()).collect()).boxed()
    }
}

struct Setup {
    address: PeerAddress,
    echo: Arc<Echo>,
    keys: Arc<Keyring>,
    stop: CancellationToken,
}

fn dialer() -> Dialer {
    Dialer::new(Tcp::shared(), Arc::new(Keyring::ephemeral().unwrap()))
}

/// Starts a peer port; returns its URL.
async fn listen(dialer: &Dialer, stop: &CancellationToken) -> (Arc<Admission>, String) {
    let listener = Tcp
        .listen(&Address::Tcp(([127, 0, 0, 1], 0).into()))
        .await
        .unwrap();
    let url = format!("http://{}", listener.address().unwrap());
    let admission = Admission::new(dialer.clone());
    tokio::spawn(server::serve(listener, admission.clone(), stop.clone()));
    (admission, url)
}

async fn setup() -> Setup {
    let (dialer, echo, stop) = (
        dialer(),
        Arc::new(Echo::default()),
        CancellationToken::new(),
    );
    let (admission, url) = listen(&dialer, &stop).await;
    admission.open(SERVER, echo.clone());
    Setup {
        address: PeerAddress {
            peer_urls: vec![url],
        },
        echo,
        keys: dialer.keys().clone(),
        stop,
    }
}

fn calling(setup: &Setup, dialer: &Dialer, member: u64) -> (Arc<Clients>, Arc<Client>) {
    let me = Identity {
        cluster: ClusterId(1),
        member: MemberId(member),
    };
    let clients = Clients::new(dialer.clone(), me);
    let client = clients.get(SERVER.member, &setup.address, Lane::Bulk);
    (clients, client)
}

/// A member that listens at its peer URL.
async fn client(setup: &Setup, member: u64) -> (Arc<Clients>, Arc<Client>) {
    let dialer = dialer();
    let (_, url) = listen(&dialer, &setup.stop).await;
    setup.echo.urls.lock().insert(MemberId(member), url);
    calling(setup, &dialer, member)
}

#[tokio::test]
async fn responses_arrive_out_of_order_and_rejections_have_a_reason() {
    let setup = setup().await;
    let (_clients, client) = client(&setup, 0xa).await;
    let slow = tokio::spawn({
        let client = client.clone();
        async move {
            client
                .call(Kind::Append, Bytes::from_static(b"slow"), 10 * SECOND)
                .await
        }
    });
    let large = Bytes::from(vec![7; 3 << 20]);
    assert_eq!(
        client.call(Kind::Propose, large.clone(), 10 * SECOND).await,
        Ok(large)
    );

    let refused = client.call(Kind::Vote, Bytes::new(), 10 * SECOND).await;
    assert_eq!(refused, Err(PeerError::Refused("no".to_owned())));
    setup.echo.release.notify_one();
    assert_eq!(slow.await.unwrap(), Ok(Bytes::from_static(b"slow")));
}

#[tokio::test]
async fn a_lost_connection_fails_pending_calls_and_the_next_call_reconnects() {
    let setup = setup().await;
    let (clients, client) = client(&setup, 0xa).await;
    let call = client
        .ordered()
        .await
        .unwrap()
        .call(Kind::Append, Bytes::new())
        .unwrap();
    assert_eq!(
        client.call(Kind::Propose, Bytes::new(), SECOND).await,
        Ok(Bytes::new())
    );

    setup.stop.cancel();
    assert!(matches!(call.await, Err(PeerError::Lost(_))));
    tokio::time::timeout(10 * SECOND, async {
        while !clients.is_gone(&setup.address).await {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("nothing listens any more");
    let refused = client.call(Kind::Propose, Bytes::new(), SECOND).await;
    assert!(matches!(refused, Err(PeerError::NotSent(_))), "{refused:?}");
}

#[tokio::test]
async fn the_receiver_detects_a_disconnect() {
    let setup = setup().await;
    let (clients, client) = client(&setup, 0xa).await;
    client
        .call(Kind::Propose, Bytes::new(), SECOND)
        .await
        .unwrap();
    drop((clients, client));
    tokio::time::timeout(10 * SECOND, setup.echo.disconnected.notified())
        .await
        .expect("the disconnect is reported");
}

#[tokio::test]
async fn a_removed_member_is_rejected_with_the_reason() {
    let setup = setup().await;
    let (clients, client) = client(&setup, 0xc).await;
    let refused = client.call(Kind::Propose, Bytes::new(), SECOND).await;
    assert_eq!(
        refused,
        Err(PeerError::NotSent(
            "this member has been removed from the cluster".to_owned()
        ))
    );
    assert!(clients.removed().is_cancelled());
}

#[tokio::test]
async fn a_joiner_may_only_fetch_the_member_list() {
    let setup = setup().await;
    let (url, dialer) = (&setup.address.peer_urls[0], dialer());
    let refused = call_url(&dialer, JOINER, url, Kind::MemberList, 10 * SECOND).await;
    assert_eq!(
        refused,
        unverified(),
        "it does not listen at a member's peer URL"
    );

    let (_, own) = listen(&dialer, &setup.stop).await;
    setup.echo.urls.lock().insert(MemberId(0xa), own);
    assert_eq!(
        call_url(&dialer, JOINER, url, Kind::MemberList, 10 * SECOND).await,
        Ok(Bytes::new())
    );

    let refused = call_url(&dialer, JOINER, url, Kind::Propose, 10 * SECOND).await;
    assert!(matches!(refused, Err(PeerError::Lost(_))), "{refused:?}");
}

fn unverified() -> Result<Bytes, PeerError> {
    Err(PeerError::NotSent(Refusal::Unverified.to_string()))
}

/// The impostor calls from a member's machine and knows all ids, before the member starts, while it
/// runs and afterwards.
#[tokio::test]
async fn an_impostor_with_a_members_ids_and_address_is_rejected() {
    let setup = setup().await;
    let propose = |client: Arc<Client>| async move {
        client.call(Kind::Propose, Bytes::new(), 10 * SECOND).await
    };
    assert_eq!(
        propose(calling(&setup, &dialer(), 0xa).1).await,
        unverified()
    );
    let running = client(&setup, 0xa).await.1;
    assert_eq!(propose(running.clone()).await, Ok(Bytes::new()));
    assert_eq!(
        propose(calling(&setup, &dialer(), 0xa).1).await,
        unverified()
    );

    setup.keys.pin(&[MemberId(0xa)]).unwrap();
    let (clients, impostor) = client(&setup, 0xa).await;
    let refused = propose(impostor).await.unwrap_err().to_string();
    assert!(refused.contains("by another key"), "{refused}");
    assert!(clients.has_other_key());
}

#[tokio::test]
async fn a_member_that_moved_is_recognised_by_its_key() {
    let setup = setup().await;
    let dialer = dialer();
    let (_, url) = listen(&dialer, &setup.stop).await;
    setup.echo.urls.lock().insert(MemberId(0xa), url);
    calling(&setup, &dialer, 0xa)
        .1
        .call(Kind::Propose, Bytes::new(), 10 * SECOND)
        .await
        .unwrap();
    setup.echo.urls.lock().clear();
    calling(&setup, &dialer, 0xa)
        .1
        .call(Kind::Propose, Bytes::new(), 10 * SECOND)
        .await
        .unwrap();
}

#[tokio::test]
async fn no_call_is_sent_to_an_impostor_at_a_members_address() {
    let setup = setup().await;
    let (clients, client) = client(&setup, 0xa).await;
    client
        .call(Kind::Propose, Bytes::new(), 10 * SECOND)
        .await
        .unwrap();
    clients.dialer().keys().pin(&[SERVER.member]).unwrap();
    let impostor = self::setup().await;
    let there = clients.get(SERVER.member, &impostor.address, Lane::Append);
    let refused = there
        .call(Kind::Append, Bytes::new(), 10 * SECOND)
        .await
        .unwrap_err()
        .to_string();

    assert!(
        refused.contains("does not have the key of member b"),
        "{refused}"
    );
}

#[tokio::test]
async fn unfinished_handshakes_are_bounded() {
    let setup = setup().await;
    let member = client(&setup, 0xa).await.1;
    member
        .call(Kind::Propose, Bytes::new(), SECOND)
        .await
        .unwrap();
    let connect = async || {
        let Ok(Address::Tcp(address)) = Url::parse(&setup.address.peer_urls[0]).unwrap().bind()
        else {
            panic!("TCP")
        };
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The start of an HTTP request, whose client may be slow.
        let _ = stream.write_all(b"GET /ver").await;
        stream
    };
    let mut waiting = Vec::new();
    for _ in 0..PEER_HANDSHAKES_MAX {
        waiting.push(connect().await);
    }
    let closed = tokio::time::timeout(10 * SECOND, connect().await.read(&mut [0]))
        .await
        .expect("the excess connection is closed");
    assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");

    let first = waiting[0].try_read(&mut [0]).unwrap_err();
    assert_eq!(
        first.kind(),
        std::io::ErrorKind::WouldBlock,
        "the others stay open"
    );
    assert_eq!(
        member.call(Kind::Propose, Bytes::new(), 10 * SECOND).await,
        Ok(Bytes::new())
    );
}

#[tokio::test]
async fn a_starting_member_presents_its_key_and_admits_no_caller() {
    let (dialer, stop) = (dialer(), CancellationToken::new());
    let (_admission, url) = listen(&dialer, &stop).await;
    assert_eq!(
        self::dialer().key_at(&url).await.unwrap(),
        dialer.keys().public()
    );
    let refused = call_url(&self::dialer(), JOINER, &url, Kind::MemberList, 10 * SECOND).await;
    assert_eq!(
        refused,
        Err(PeerError::NotSent(Refusal::Starting.to_string()))
    );
}

#[test]
fn the_numbers_of_the_kinds_never_change() {
    let names: Vec<String> = (0..=u8::MAX)
        .map_while(Kind::from_number)
        .map(|kind| format!("{}:{kind:?}", kind.number()))
        .collect();

    assert_eq!(
        names.join(" "),
        "0:Append 1:Vote 2:PreVote 3:TransferLeader 4:SnapshotBegin 5:SnapshotChunk 6:SnapshotEnd \
         7:Propose 8:ReadIndex 9:KeepAlive 10:TimeToLive 11:IsKnown 12:MemberList 13:MayChange \
         14:FetchBegin 15:FetchPart 16:FetchEnd 17:HashKv 18:Version 19:Heartbeat 20:Moved \
         21:Synced 22:SnapshotDigest 23:Renewals 24:Recall"
    );
}
