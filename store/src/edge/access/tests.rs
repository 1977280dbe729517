//! Calls every RPC as every kind of caller, over real connections to a member with authentication
//! enabled.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::{Stream, StreamExt, stream};
use kontiki_api::etcdserverpb::auth_client::AuthClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::{authpb, etcdserverpb as pb};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use self::requests::requests;
use super::*;
use crate::auth::{AuthCommand, AuthOptions};
use crate::command::Command;
use crate::edge::serve::{ServeOptions, serve};
use crate::edge::{self, EdgeConfig};
use crate::ids::{ClusterId, MemberId};
use crate::io::network::Socket;
use crate::member::{Member, MemberConfig, Peer};
use crate::tls::Acceptor;
use crate::url::Address;

mod requests;

/// An RPC from the `.proto` files.
#[derive(Clone, Debug)]
struct Rpc {
    path: String,
    client_streams: bool,
}

fn every_rpc() -> Vec<Rpc> {
    let descriptors = prost_types::FileDescriptorSet::decode(kontiki_api::DESCRIPTORS).unwrap();
    let mut rpcs = Vec::new();
    for file in descriptors.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                rpcs.push(Rpc {
                    path,
                    client_streams: method.client_streaming(),
                });
            }
        }
    }
    rpcs
}

#[test]
fn the_access_table_lists_every_rpc() {
    let rpcs = every_rpc();
    assert!(rpcs.len() > 40, "{rpcs:?}");
    for rpc in rpcs {
        assert!(
            needs(&rpc.path).is_some(),
            "{} is not in the access table",
            rpc.path
        );
    }
    for path in [
        "",
        "/",
        "/etcdserverpb.KV",
        "/etcdserverpb.KV/",
        "/etcdserverpb.KV/Range/",
        "/x.KV/Range",
    ] {
        assert_eq!(needs(path), None, "{path}");
    }
}

/// A codec that passes bytes through, so that any RPC can be called by path.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Calls an RPC and returns the first message of the response, if any.
async fn call<T>(
    channel: T,
    rpc: &Rpc,
    token: Option<&str>,
    message: Bytes,
) -> Result<Option<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    let mut grpc = Grpc::new(channel);
    grpc.ready()
        .await
        .map_err(|error| Status::unavailable(error.into().to_string()))?;
    let once = stream::once(async move { message });
    // Keep the request stream open, because its end would end the call.
    let messages: Pin<Box<dyn Stream<Item = Bytes> + Send>> = if rpc.client_streams {
        Box::pin(once.chain(stream::pending()))
    } else {
        Box::pin(once)
    };
    let mut request = Request::new(messages);
    if let Some(token) = token {
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
    }
    let answer = grpc
        .streaming(request, rpc.path.parse().unwrap(), Raw)
        .await?;
    answer.into_inner().message().await
}

/// A running member with authentication enabled and three users: root, alice with read and write
/// access from `k` up to `l`, and bob without permissions.
struct Secured {
    member: Member,
    channel: Channel,
    tokens: BTreeMap<&'static str, String>,
    stop: CancellationToken,
    _dir: tempfile::TempDir,
}

const LEASE: i64 = 7;
const TTL: Duration = Duration::from_secs(300);

impl Secured {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let free = || std::net::SocketAddr::from(([127, 0, 0, 1], kontiki_eventually::free_port()));
        let (peer, id) = (free(), MemberId(1));
        let peers = [(
            id,
            Peer {
                name: "m1".to_owned(),
                peer_urls: vec![format!("http://{peer}")],
            },
        )]
        .into();
        let config = MemberConfig {
            peer_listen: vec![Address::Tcp(peer)],
            fsync: false,
            auth: AuthOptions {
                bcrypt_cost: 4,
                ..AuthOptions::default()
            },
            ..MemberConfig::new(id, ClusterId(0xc), dir.path().to_owned(), peers)
        };
        let member = Member::start(config).await.unwrap();
        let address = free();
        let url = format!("http://{address}");
        let socket = Socket::tcp(address, false).unwrap();
        let stop = CancellationToken::new();
        let surface = edge::surface(member.clone(), EdgeConfig::default());
        tokio::spawn(serve(
            socket,
            Acceptor::plaintext(),
            surface,
            ServeOptions::default(),
            stop.clone(),
        ));
        let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
        let mut secured = Self {
            member,
            channel,
            tokens: BTreeMap::new(),
            stop,
            _dir: dir,
        };
        secured.set_up().await;
        secured
    }

    async fn set_up(&mut self) {
        let mut auth = AuthClient::new(self.channel.clone());
        for name in ["root", "alice", "bob"] {
            let (name, password) = (name.to_owned(), format!("{name}'s"));
            auth.user_add(pb::AuthUserAddRequest {
                name,
                password,
                ..Default::default()
            })
            .await
            .unwrap();
        }
        for (user, role) in [("root", "root"), ("alice", "r")] {
            auth.role_add(pb::AuthRoleAddRequest {
                name: role.to_owned(),
            })
            .await
            .unwrap();
            let grant = pb::AuthUserGrantRoleRequest {
                user: user.to_owned(),
                role: role.to_owned(),
            };
            auth.user_grant_role(grant).await.unwrap();
        }
        let permission = authpb::Permission {
            perm_type: 2,
            key: "k".into(),
            range_end: "l".into(),
        };
        let permission = pb::AuthRoleGrantPermissionRequest {
            name: "r".to_owned(),
            perm: Some(permission),
        };
        auth.role_grant_permission(permission).await.unwrap();
        let lease = pb::LeaseGrantRequest {
            ttl: 600,
            id: LEASE,
        };
        self.member
            .propose(Command::LeaseGrant(lease))
            .await
            .unwrap();
        self.put(pb::PutRequest {
            key: "k".into(),
            lease: LEASE,
            ..Default::default()
        })
        .await;
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        let expired = self.log_in("alice").await;
        self.member.reader().expire_tokens_in(2 * TTL, TTL);
        self.tokens.insert("expired", expired);
        self.tokens.insert("invalid", "lettersletters.1".to_owned());
        for name in ["root", "alice", "bob"] {
            let token = self.log_in(name).await;
            self.tokens.insert(name, token);
        }
    }

    async fn put(&self, request: pb::PutRequest) {
        KvClient::new(self.channel.clone())
            .put(request)
            .await
            .unwrap();
    }

    async fn log_in(&self, name: &str) -> String {
        let request = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: format!("{name}'s"),
        };
        AuthClient::new(self.channel.clone())
            .authenticate(request)
            .await
            .unwrap()
            .into_inner()
            .token
    }

    /// The result of an RPC; a watcher's cancellation counts as an error.
    async fn outcome(&self, rpc: &Rpc, who: &str, message: Bytes) -> Result<(), Status> {
        let answer = call(
            self.channel.clone(),
            rpc,
            self.tokens.get(who).map(String::as_str),
            message,
        )
        .await?;
        if rpc.path.ends_with(".Watch/Watch") {
            let answer = pb::WatchResponse::decode(answer.unwrap()).unwrap();
            assert!(answer.created, "{answer:?}");
            if answer.canceled {
                assert_eq!(answer.watch_id, -1, "{answer:?}");
                let known = AuthError::all()
                    .iter()
                    .find(|error| error.as_cancel_reason() == answer.cancel_reason);
                return Err((*known.unwrap_or_else(|| panic!("{answer:?}"))).into());
            }
        }
        Ok(())
    }

    async fn stop(self) {
        self.stop.cancel();
        self.member.shutdown().await;
    }
}

/// Expected results for the six callers: no token, an invalid one, an expired one, bob, alice,
/// root. `None` means permitted.
type Row = [Option<AuthError>; 6];
const CALLERS: [&str; 6] = ["anonymous", "invalid", "expired", "bob", "alice", "root"];

const EMPTY: Option<AuthError> = Some(AuthError::UserEmpty);
const INVALID: Option<AuthError> = Some(AuthError::InvalidToken);
const DENIED: Option<AuthError> = Some(AuthError::PermissionDenied);

const EVERYBODY: Row = [None; 6];
const USERS: Row = [EMPTY, INVALID, INVALID, None, None, None];
const ALICE: Row = [EMPTY, INVALID, INVALID, DENIED, None, None];
const ONLY_ROOT: Row = [EMPTY, INVALID, INVALID, DENIED, DENIED, None];

fn rows(path: &str) -> Vec<(Bytes, Row)> {
    match needs(path).unwrap() {
        Needs::Nothing => vec![(Bytes::new(), EVERYBODY)],
        Needs::User if path.ends_with("/LeaseRevoke") => {
            // Whether the lease's keys may be deleted is checked in apply. Every user may revoke a
            // lease without keys.
            let revoke = |id| Bytes::from(pb::LeaseRevokeRequest { id }.encode_to_vec());
            vec![(revoke(404), USERS), (revoke(LEASE), ALICE)]
        }
        Needs::User => vec![(Bytes::new(), USERS)],
        Needs::Root => vec![(Bytes::new(), ONLY_ROOT)],
        Needs::Request => requests(path),
    }
}

#[tokio::test]
async fn every_rpc_refuses_exactly_the_callers_without_permission() {
    let secured = Secured::start().await;
    let mut rpcs = every_rpc();

    // These two change what the other RPCs depend on.
    rpcs.sort_by_key(|rpc| {
        (
            rpc.path.ends_with("/AuthDisable"),
            rpc.path.ends_with("/LeaseRevoke"),
        )
    });
    let mut wrong = Vec::new();
    let mut cells = 0;
    for rpc in &rpcs {
        for (message, row) in rows(&rpc.path) {
            for (who, expected) in CALLERS.iter().zip(row) {
                let outcome = secured.outcome(rpc, who, message.clone()).await;
                cells += 1;
                if !as_expected(&outcome, expected) {
                    wrong.push(format!(
                        "{} by {who}: {outcome:?}, expected {expected:?}",
                        rpc.path
                    ));
                }
            }
        }
    }
    assert!(cells > 300, "{cells} cells");
    assert!(
        wrong.is_empty(),
        "{} of {cells} cells:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    secured.stop().await;
}

fn as_expected(outcome: &Result<(), Status>, expected: Option<AuthError>) -> bool {
    match (outcome, expected) {
        (Ok(()), expected) => expected.is_none(),
        (Err(status), Some(error)) => {
            status.code() == error.code() && status.message() == error.to_string()
        }
        (Err(status), None) => {
            let refusals = [EMPTY, INVALID, DENIED, Some(AuthError::OldRevision)];
            !refusals
                .iter()
                .flatten()
                .any(|refusal| status.message() == refusal.to_string())
        }
    }
}

#[tokio::test]
async fn an_rpc_missing_from_the_table_is_refused() {
    let secured = Secured::start().await;
    let unknown = Rpc {
        path: "/etcdserverpb.KV/Steal".to_owned(),
        client_streams: false,
    };
    let status = secured
        .outcome(&unknown, "root", Bytes::new())
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::PermissionDenied, "etcdserver: permission denied")
    );

    secured
        .member
        .propose_as(&Caller::Internal, Command::Auth(AuthCommand::Disable))
        .await
        .unwrap();
    let status = secured
        .outcome(&unknown, "root", Bytes::new())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    secured.stop().await;
}

fn rpc(path: &str) -> Rpc {
    Rpc {
        path: path.to_owned(),
        client_streams: false,
    }
}

#[tokio::test]
async fn only_callers_in_the_same_process_need_no_token() {
    let secured = Secured::start().await;
    let put = Bytes::from(
        pb::PutRequest {
            key: "own".into(),
            ..Default::default()
        }
        .encode_to_vec(),
    );
    let (config, rpc) = (EdgeConfig::default(), rpc("/etcdserverpb.KV/Put"));
    let embedded = edge::embedded(secured.member.clone(), config.clone());
    assert!(call(embedded, &rpc, None, put.clone()).await.is_ok());

    let plain = edge::grpc(secured.member.clone(), config);
    let status = call(plain, &rpc, None, put).await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: user name is empty");
    secured.stop().await;
}

#[tokio::test]
async fn a_client_certificate_identifies_the_user_except_through_the_gateway() {
    let secured = Secured::start().await;
    let routes = edge::grpc(secured.member.clone(), EdgeConfig::default());
    let with = |name: &'static str| {
        routes
            .clone()
            .map_request(move |mut request: http::Request<Body>| {
                request.extensions_mut().insert(OverTls {
                    common_name: Some(name.to_owned()),
                });
                request
            })
    };
    let get = |key: &'static str| pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    assert!(KvClient::new(with("alice")).range(get("k")).await.is_ok());

    let denied = KvClient::new(with("bob"))
        .range(get("k"))
        .await
        .unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied);

    let mut from_gateway = Request::new(get("k"));
    from_gateway
        .metadata_mut()
        .insert("grpcgateway-accept", "application/json".parse().unwrap());
    let nobody = KvClient::new(with("alice"))
        .range(from_gateway)
        .await
        .unwrap_err();
    assert_eq!(nobody.message(), "etcdserver: user name is empty");

    // A token takes precedence, in either of two headers.
    let mut with_token = Request::new(get("k"));
    let bearer = format!("Bearer {}", secured.tokens["bob"]);
    with_token
        .metadata_mut()
        .insert("authorization", bearer.parse().unwrap());
    let denied = KvClient::new(with("alice"))
        .range(with_token)
        .await
        .unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied);
    secured.stop().await;
}

#[tokio::test]
async fn authentication_fails_with_a_wrong_password_or_user() {
    let secured = Secured::start().await;
    let mut auth = AuthClient::new(secured.channel.clone());
    for (name, password) in [("alice", "bob's"), ("alice", ""), ("nobody", "x"), ("", "")] {
        let request = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let status = auth.authenticate(request).await.unwrap_err();
        let expected = "etcdserver: authentication failed, invalid user ID or password";
        assert_eq!(
            (status.code(), status.message()),
            (Code::InvalidArgument, expected),
            "{name}"
        );
    }
    let status = auth
        .auth_status(pb::AuthStatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(status.enabled && status.auth_revision > 1, "{status:?}");
    assert!(
        status
            .header
            .is_some_and(|header| header.member_id == 1 && header.revision == 2),
        "the header is filled"
    );

    // Changing a password revokes the user's tokens.
    let name = "alice".to_owned();
    let change = pb::AuthUserChangePasswordRequest {
        name,
        password: "new".to_owned(),
        ..Default::default()
    };
    let mut change = Request::new(change);
    change
        .metadata_mut()
        .insert("token", secured.tokens["root"].parse().unwrap());
    auth.user_change_password(change).await.unwrap();
    let get = Bytes::from(
        pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        }
        .encode_to_vec(),
    );
    let status = secured
        .outcome(&rpc("/etcdserverpb.KV/Range"), "alice", get)
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unauthenticated, "etcdserver: invalid auth token")
    );

    let new = pb::AuthenticateRequest {
        name: "alice".to_owned(),
        password: "new".to_owned(),
    };
    assert!(auth.authenticate(new).await.is_ok());
    secured.stop().await;
}
