//! Sends the same bytes to both JSON gateways, and compares status, headers, body and chunks.
//!
//! [`answer`] says what an answer consists of. All else that may differ is in [`differences`].

mod answer;
mod differences;
mod requests;
mod spelling;

use std::cell::RefCell;

use self::answer::{Answer, Call};
use self::differences::Verdict;
use self::requests::Requests;
use crate::store::gateway::wire::Request;
use crate::support::store::StoreCluster;

const REQUESTS: usize = 2500;
const REQUESTS_WITH_AUTHENTICATION: usize = 500;

/// The routes that have no generated requests. They run first, and leave one lease.
const SCRIPT: &[(&str, &str)] = &[
    ("lease/grant", r#"{"ID":1,"TTL":3600}"#),
    ("lease/leases", ""),
    ("kv/lease/leases", "{}"),
    ("lock/lock", r#"{"name":"TA==","lease":1}"#),
    ("lock/unlock", r#"{"key":"TC8x"}"#),
    ("election/leader", r#"{"name":"RQ=="}"#),
    (
        "election/campaign",
        r#"{"name":"RQ==","lease":1,"value":"YQ=="}"#,
    ),
    ("election/leader", r#"{"name":"RQ=="}"#),
    ("election/observe", r#"{"name":"RQ=="} ignored"#),
    ("election/observe", "wrong"),
    ("election/proclaim", "{}"),
    (
        "election/resign",
        r#"{"leader":{"name":"RQ==","key":"RS8x","rev":4,"lease":1}}"#,
    ),
    ("cluster/member/list", r#"{"linearizable":true}"#),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/remove", r#"{"ID":"18446744073709551615"}"#),
    (
        "cluster/member/update",
        r#"{"ID":5,"peerURLs":["http://127.0.0.1:1"]}"#,
    ),
    ("cluster/member/promote", r#"{"ID":5}"#),
    ("maintenance/alarm", r#"{"action":"GET"}"#),
    ("maintenance/status", ""),
    ("maintenance/defragment", ""),
    ("maintenance/hash", ""),
    ("maintenance/hashkv", r#"{"revision":99}"#),
    ("maintenance/snapshot", ""),
    ("maintenance/snapshot", "{"),
    ("maintenance/transfer-leadership", r#"{"targetID":5}"#),
    (
        "maintenance/downgrade",
        r#"{"action":"VALIDATE","version":"nonsense"}"#,
    ),
    ("lease/keepalive", ""),
    ("auth/authenticate", r#"{"name":"root","password":"root"}"#),
    ("auth/enable", ""),
    ("auth/user/add", r#"{"name":"root","password":"root"}"#),
    ("auth/user/add", r#"{"name":"reader","password":"first"}"#),
    (
        "auth/user/changepw",
        r#"{"name":"reader","password":"reader"}"#,
    ),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/role/add", r#"{"name":"reader"}"#),
    (
        "auth/role/grant",
        r#"{"name":"reader","perm":{"key":"YQ==","range_end":"Yw=="}}"#,
    ),
    ("auth/user/grant", r#"{"user":"reader","role":"reader"}"#),
    ("auth/status", ""),
    ("auth/disable", ""),
];

/// Compares the single members of etcd and of Kontiki.
pub fn compare(clusters: &[StoreCluster; 2], seed: u64) {
    let [etcd, kontiki] = clusters.each_ref().map(Gateway::new);
    let pair = Pair {
        etcd,
        kontiki,
        seed,
    };

    // etcd's gateway connects to its own member in the background.
    let ready = Request::post("/v3/lease/leases", "");
    crate::support::wait_for("etcd's gateway", super::TIMEOUT, || {
        (pair.etcd.answer(&ready.clone().into()).status == 200).then_some(())
    });

    for (route, body) in SCRIPT {
        pair.assert_same(&Request::post(&format!("/v3/{route}"), body).into());
    }
    for call in beyond_limits() {
        pair.assert_same(&call);
    }
    for difference in differences::of_requests() {
        pair.assert_differs(&difference);
    }

    let mut requests = Requests::new(seed);
    for _ in 0..REQUESTS {
        pair.compare_next(&mut requests);
    }

    pair.assert_same(&Request::post("/v3/auth/enable", "").into());
    for user in ["root", "reader"] {
        pair.etcd.log_in(user);
        pair.kontiki.log_in(user);
    }
    requests.send_credentials();
    for _ in 0..REQUESTS_WITH_AUTHENTICATION {
        pair.compare_next(&mut requests);
    }
}

/// Calls that are too large, and a stream that fails after its first response.
fn beyond_limits() -> Vec<Call> {
    let key = |size: usize| format!(r#"{{"key":"{}"}}"#, "YWFh".repeat(size / 3));
    let watch = |size| {
        Request::post(
            "/v3/watch",
            &format!(r#"{{"create_request":{}}}"#, key(size)),
        )
    };

    vec![
        Request::post("/v3/kv/put", &key(1_800_000)).into(),
        Request::post("/v3/kv/put", &key(2_100_000)).into(),
        watch(2_100_000).into(),
        Call {
            request: watch(3).with("Grpc-Timeout: 3S"),
            responses: 2,
            then: None,
        },
    ]
}

struct Gateway {
    url: String,
    /// Each replaces `$USER` in headers.
    tokens: RefCell<Vec<(&'static str, String)>>,
}

impl Gateway {
    fn new(cluster: &StoreCluster) -> Self {
        Self {
            url: cluster.client_url(0),
            tokens: RefCell::default(),
        }
    }

    fn log_in(&self, user: &'static str) {
        let body = format!(r#"{{"name":"{user}","password":"{user}"}}"#);
        let request = Request::post("/v3/auth/authenticate", &body);
        let body = request.send(answer::connect(&self.url)).body();

        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        let token = body["token"].as_str().unwrap().to_owned();
        self.tokens.borrow_mut().push((user, token));
    }

    fn answer(&self, call: &Call) -> Answer {
        let mut call = call.clone();
        for header in &mut call.request.headers {
            for (user, token) in self.tokens.borrow().iter() {
                *header = header.replace(&format!("${user}"), token);
            }
        }
        call.answer(&self.url)
    }
}

struct Pair {
    etcd: Gateway,
    kontiki: Gateway,
    seed: u64,
}

impl Pair {
    fn compare_next(&self, requests: &mut Requests) {
        let (plain, odd) = requests.next();
        let Some((oddity, odd)) = odd else {
            return self.assert_same(&plain);
        };

        let refusal = self.etcd.answer(&odd);
        let kontiki = self.kontiki.answer(&odd);
        let is_refused = refusal.parse_error().is_some();
        self.check(is_refused, oddity.covers, &odd, &refusal, &kontiki);

        match oddity.verdict {
            Verdict::Accepted => {
                let etcd = self.etcd.answer(&plain);
                self.check(etcd == kontiki, oddity.covers, &odd, &etcd, &kontiki);
            }
            Verdict::Refused(words) => {
                let has_words = kontiki
                    .parse_error()
                    .is_some_and(|said| said.contains(words));
                let is_alike = has_words && kontiki.headers == refusal.headers;
                self.check(is_alike, oddity.covers, &odd, &refusal, &kontiki);
            }
        }
    }

    fn assert_same(&self, call: &Call) {
        let etcd = self.etcd.answer(call);
        let kontiki = self.kontiki.answer(call);
        self.check(etcd == kontiki, "the same answer", call, &etcd, &kontiki);
    }

    fn assert_differs(&self, difference: &differences::Difference) {
        let call = difference.request.clone().into();
        let etcd = self.etcd.answer(&call);
        let kontiki = self.kontiki.answer(&call);

        let is_as_listed = etcd.has(difference.etcd) && kontiki.has(difference.kontiki);
        self.check(is_as_listed, difference.covers, &call, &etcd, &kontiki);
    }

    fn check(&self, holds: bool, claim: &str, call: &Call, etcd: &Answer, kontiki: &Answer) {
        let shorten = |text: String| text.chars().take(3000).collect::<String>();
        assert!(
            holds,
            "KONTIKI_SEED={}: {claim}\n{}\n   etcd: {}\nkontiki: {}",
            self.seed,
            shorten(format!("{call:?}")),
            shorten(format!("{etcd:?}")),
            shorten(format!("{kontiki:?}")),
        );
    }
}
