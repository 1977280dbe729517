//! The requests with which the access rules are tested.

use kontiki_api::{v3electionpb as election, v3lockpb as lock};

use super::*;

/// Requests for RPCs whose access depends on the request, with the expected results.
pub(super) fn requests(path: &str) -> Vec<(Bytes, Row)> {
    fn bytes(message: &impl Message) -> Bytes {
        message.encode_to_vec().into()
    }
    let range = |key: &'static str, end: &'static str| {
        bytes(&pb::RangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        })
    };
    let put = |key: &'static str| {
        // Alice may not use a lease with a key outside her range.
        let lease = if key == "k" { LEASE } else { 0 };
        pb::PutRequest {
            key: key.into(),
            lease,
            ..Default::default()
        }
    };
    let put_op = |key| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put(key))),
    };
    let range_op = |key: &'static str| {
        let range = pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        };
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(range)),
        }
    };
    let txn = |success, failure| {
        bytes(&pb::TxnRequest {
            success,
            failure,
            ..Default::default()
        })
    };
    let delete = |key: &'static str| {
        bytes(&pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        })
    };
    let watch = |key: &'static str, range_end: &'static str| {
        let create = pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        bytes(&pb::WatchRequest { request_union })
    };
    let (method, empty) = (path.rsplit('/').next().unwrap(), Bytes::new());
    match method {
        "Range" | "RangeStream" => {
            vec![
                (range("k", ""), ALICE),
                (range("k", "l"), ALICE),
                (range("k", "l\0"), ONLY_ROOT),
            ]
        }
        "Put" => vec![(bytes(&put("k")), ALICE), (bytes(&put("l")), ONLY_ROOT)],
        "DeleteRange" => vec![(delete("kx"), ALICE), (delete("l"), ONLY_ROOT)],
        "Txn" => vec![
            (txn(vec![], vec![put_op("k")]), ALICE),
            (txn(vec![], vec![put_op("l")]), ONLY_ROOT),
            (txn(vec![range_op("k")], vec![]), ALICE),
            (txn(vec![range_op("k")], vec![range_op("l")]), ONLY_ROOT),
        ],
        "Watch" => vec![
            (watch("k", ""), ALICE),
            (watch("k", "l"), ALICE),
            (watch("k", "\0"), ONLY_ROOT),
        ],
        "LeaseKeepAlive" => vec![(bytes(&pb::LeaseKeepAliveRequest { id: LEASE }), ALICE)],
        "LeaseTimeToLive" => vec![
            (
                bytes(&pb::LeaseTimeToLiveRequest {
                    id: LEASE,
                    keys: true,
                }),
                ALICE,
            ),
            (
                bytes(&pb::LeaseTimeToLiveRequest {
                    id: LEASE,
                    keys: false,
                }),
                USERS,
            ),
        ],
        "LeaseLeases" => vec![(empty, ALICE)],
        "Alarm" => vec![
            (
                bytes(&pb::AlarmRequest {
                    action: 0,
                    ..Default::default()
                }),
                USERS,
            ),
            (
                bytes(&pb::AlarmRequest {
                    action: 1,
                    ..Default::default()
                }),
                ONLY_ROOT,
            ),
            (
                bytes(&pb::AlarmRequest {
                    action: 2,
                    ..Default::default()
                }),
                ONLY_ROOT,
            ),
        ],
        "AuthStatus" => vec![(empty, [None, INVALID, INVALID, None, None, None])],
        "UserGet" => vec![
            (
                bytes(&pb::AuthUserGetRequest {
                    name: "alice".to_owned(),
                }),
                ALICE,
            ),
            (
                bytes(&pb::AuthUserGetRequest {
                    name: "root".to_owned(),
                }),
                ONLY_ROOT,
            ),
        ],
        "RoleGet" => vec![
            (
                bytes(&pb::AuthRoleGetRequest {
                    role: "r".to_owned(),
                }),
                ALICE,
            ),
            (
                bytes(&pb::AuthRoleGetRequest {
                    role: "root".to_owned(),
                }),
                ONLY_ROOT,
            ),
        ],
        "UserAdd" => {
            let (name, password) = ("new".to_owned(), "new's".to_owned());
            vec![(
                bytes(&pb::AuthUserAddRequest {
                    name,
                    password,
                    ..Default::default()
                }),
                ONLY_ROOT,
            )]
        }
        "AuthEnable"
        | "AuthDisable"
        | "UserList"
        | "UserDelete"
        | "UserChangePassword"
        | "UserGrantRole"
        | "UserRevokeRole"
        | "RoleAdd"
        | "RoleList"
        | "RoleDelete"
        | "RoleGrantPermission"
        | "RoleRevokePermission" => {
            vec![(empty, ONLY_ROOT)]
        }
        "Lock" | "Unlock" | "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign" => {
            waiting(method)
        }
        other => panic!("no requests defined for {other}"),
    }
}

/// Locks and elections with a name that alice may use, and with one that she may not. The second
/// uses a new lease, so that its key does not affect the first.
fn waiting(method: &str) -> Vec<(Bytes, Row)> {
    let both = |message: &dyn Fn(&'static str, i64) -> Bytes| {
        vec![(message("kc", LEASE), ALICE), (message("l", 0), ONLY_ROOT)]
    };
    let leader = |name: &'static str| election::LeaderKey {
        key: format!("{name}/x").into(),
        rev: 1,
        ..Default::default()
    };
    match method {
        "Lock" => {
            // Other names than for elections, whose candidates would block the lock until their
            // leases expire.
            let lock = |name: &'static str, lease| {
                lock::LockRequest {
                    name: name.into(),
                    lease,
                }
                .encode_to_vec()
                .into()
            };
            vec![(lock("kd", LEASE), ALICE), (lock("m", 0), ONLY_ROOT)]
        }
        "Unlock" => both(&|name, _| {
            lock::UnlockRequest {
                key: format!("{name}/x").into(),
            }
            .encode_to_vec()
            .into()
        }),
        "Campaign" => both(&|name, lease| {
            election::CampaignRequest {
                name: name.into(),
                lease,
                value: Bytes::new(),
            }
            .encode_to_vec()
            .into()
        }),
        "Proclaim" => both(&|name, _| {
            election::ProclaimRequest {
                leader: Some(leader(name)),
                ..Default::default()
            }
            .encode_to_vec()
            .into()
        }),
        "Resign" => both(&|name, _| {
            election::ResignRequest {
                leader: Some(leader(name)),
            }
            .encode_to_vec()
            .into()
        }),
        _ => both(&|name, _| {
            election::LeaderRequest { name: name.into() }
                .encode_to_vec()
                .into()
        }),
    }
}
