//! The gateway in front of a single member, without a socket, and the JSON mapping against literal
//! texts.

use axum::body::Body;
use axum::http::{Request, StatusCode};
use http_body_util::BodyExt;
use kontiki_api::DESCRIPTORS;
use prost_reflect::DescriptorPool;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::json::{self, Splitter};
use crate::edge::{Edge, EdgeConfig, HttpConfig};
use crate::member::testing::{Alone, run, within};

fn message(name: &str) -> prost_reflect::MessageDescriptor {
    DescriptorPool::decode(DESCRIPTORS)
        .unwrap()
        .get_message_by_name(name)
        .unwrap()
}

/// Parses `input` and compares the printed result.
fn check(name: &str, input: &str, expected: &str) {
    let parsed = json::parse(&message(name), input.as_bytes())
        .unwrap_or_else(|status| panic!("{input}: {status}"));
    let mut printed = Vec::new();
    json::print(&parsed, &mut printed);
    assert_eq!(
        String::from_utf8(printed).unwrap(),
        expected,
        "{name} from {input}"
    );
}

#[test]
fn names_are_printed_as_in_proto_files_and_parsed_in_camel_case_too() {
    check(
        "etcdserverpb.RangeRequest",
        r#"{"rangeEnd":"Yg=="}"#,
        r#"{"range_end":"Yg=="}"#,
    );
    check(
        "etcdserverpb.RangeRequest",
        r#"{"range_end":"Yg=="}"#,
        r#"{"range_end":"Yg=="}"#,
    );
    check(
        "etcdserverpb.StatusResponse",
        r#"{"dbSize":5,"raftIndex":"7"}"#,
        r#"{"dbSize":"5","raftIndex":"7"}"#,
    );
    check(
        "etcdserverpb.LeaseGrantRequest",
        r#"{"TTL":5,"ID":"7"}"#,
        r#"{"TTL":"5","ID":"7"}"#,
    );
    check(
        "etcdserverpb.Member",
        r#"{"ID":"1","peerURLs":["http://a"],"clientURLs":["http://b"],"isLearner":true}"#,
        r#"{"ID":"1","peerURLs":["http://a"],"clientURLs":["http://b"],"isLearner":true}"#,
    );
    check(
        "etcdserverpb.LeaseTimeToLiveResponse",
        r#"{"grantedTTL":"9"}"#,
        r#"{"grantedTTL":"9"}"#,
    );
}

#[test]
fn numbers_are_strings_if_they_have_64_bits() {
    check(
        "etcdserverpb.PutRequest",
        r#"{"lease":-5}"#,
        r#"{"lease":"-5"}"#,
    );
    check(
        "etcdserverpb.PutRequest",
        r#"{"lease":"9223372036854775807"}"#,
        r#"{"lease":"9223372036854775807"}"#,
    );
    let hash = r#"{"hash":"4294967295","compact_revision":"-1","hash_revision":3}"#;
    let printed = r#"{"hash":4294967295,"compact_revision":"-1","hash_revision":"3"}"#;
    check("etcdserverpb.HashKVResponse", hash, printed);
    let id = r#"{"header":{"member_id":18446744073709551615}}"#;
    check(
        "etcdserverpb.PutResponse",
        id,
        r#"{"header":{"member_id":"18446744073709551615"}}"#,
    );
}

fn refusal(name: &str, input: &str) -> String {
    let status = json::parse(&message(name), input.as_bytes()).expect_err(input);
    assert_eq!(status.code(), Code::InvalidArgument);
    status.message().to_owned()
}

fn check_lease(spelling: &str, expected: i64) {
    check(
        "etcdserverpb.PutRequest",
        &format!(r#"{{"lease":{spelling}}}"#),
        &format!(r#"{{"lease":"{expected}"}}"#),
    );
}

#[test]
fn integers_with_a_point_or_an_exponent_are_read_exactly() {
    for (number, expected) in [
        ("100.0", 100),
        ("1E+2", 100),
        ("0.01e4", 100),
        ("-1500e-2", -15),
        // No `f64` has these values.
        ("9007199254740993.0", 9_007_199_254_740_993),
        ("7.587848875715122e18", 7_587_848_875_715_122_000),
        ("-9.223372036854775807e18", -i64::MAX),
    ] {
        check_lease(number, expected);
        check_lease(&format!("\"{number}\""), expected);
    }
    check("etcdserverpb.PutRequest", r#"{"lease":"-0.0e7"}"#, "{}");
}

#[test]
fn what_is_no_integer_of_the_fields_type_is_refused() {
    for spelling in [
        "1.5",
        "1e-1",
        "1e19",
        "1e2000000000",
        "9223372036854775808",
        "true",
        "[1]",
        r#""""#,
        r#"" 1""#,
        r#""1.""#,
        r#""0e""#,
        r#""--1""#,
        r#""01e1""#,
        r#""0x10""#,
        r#""1,000""#,
    ] {
        let refusal = refusal(
            "etcdserverpb.PutRequest",
            &format!(r#"{{"lease":{spelling}}}"#),
        );
        assert!(
            refusal.starts_with("invalid value for int64 field lease"),
            "{refusal}"
        );
    }

    let negative = refusal("etcdserverpb.MemberRemoveRequest", r#"{"ID":-1}"#);
    assert!(
        negative.starts_with("invalid value for uint64 field ID"),
        "{negative}"
    );
}

#[test]
fn spellings_that_only_etcd_refuses_keep_working() {
    check_lease(r#""+7""#, 7);
    check_lease(r#""007""#, 7);
    check_lease("7.00000000000000000001", 7);
    check_lease("9223372036854775808.0", i64::MAX);
    check_lease(r#"6,"lease":7,"lease":null"#, 7);
    check(
        "etcdserverpb.PutRequest",
        r#"{"key":"YQ="}"#,
        r#"{"key":"YQ=="}"#,
    );
}

#[test]
fn a_oneof_takes_one_field() {
    let name = "etcdserverpb.Compare";
    check(name, r#"{"lease":null,"version":1}"#, r#"{"version":"1"}"#);

    let refusal = refusal(name, r#"{"lease":0,"version":1}"#);
    assert!(refusal.contains("target_union is already set"), "{refusal}");
}

#[test]
fn bytes_are_base64_in_either_alphabet_with_optional_padding() {
    for input in [
        r#"{"key":"+/8="}"#,
        r#"{"key":"-_8="}"#,
        r#"{"key":"+/8"}"#,
        r#"{"key":"-_8"}"#,
        r#"{"key":"+/\r\n8=\r\n"}"#,
        r#"{"key":"-_8\n"}"#,
    ] {
        check("etcdserverpb.PutRequest", input, r#"{"key":"+/8="}"#);
    }
    let refusal = refusal("etcdserverpb.PutRequest", r#"{"key":"***"}"#);
    assert!(refusal.contains("invalid base64"), "{refusal}");
}

#[test]
fn enums_are_names_or_numbers_and_zero_is_omitted() {
    for order in ["\"DESCEND\"", "2", "2.0", "20e-1"] {
        let input = format!("{{\"sort_order\":{order},\"sort_target\":\"KEY\"}}");
        check(
            "etcdserverpb.RangeRequest",
            &input,
            r#"{"sort_order":"DESCEND"}"#,
        );
    }
    check(
        "etcdserverpb.WatchCreateRequest",
        r#"{"filters":["noput","NODELETE",7]}"#,
        r#"{"filters":["NODELETE",7]}"#,
    );
    check(
        "etcdserverpb.AlarmRequest",
        r#"{"action":"GET","memberID":0,"alarm":"NOSPACE"}"#,
        r#"{"alarm":"NOSPACE"}"#,
    );
    check(
        "mvccpb.Event",
        r#"{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"3","version":0}}"#,
        r#"{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"3"}}"#,
    );
}

#[test]
fn unknown_fields_are_ignored_and_the_rest_keeps_its_order() {
    check(
        "etcdserverpb.PutRequest",
        r#"{ "value":"YmFy" , "nothing":{"a":[1,"}"]}, "key":"Zm9v", "prev_kv":false }"#,
        r#"{"key":"Zm9v","value":"YmFy"}"#,
    );
    check(
        "etcdserverpb.PutRequest",
        r#"{"key":null,"lease":null}"#,
        "{}",
    );
    let txn = concat!(
        r#"{"compare":[{"target":"CREATE","key":"Zm9v","create_revision":"2"}],"#,
        r#""success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}}]}"#
    );
    let printed = concat!(
        r#"{"compare":[{"target":"CREATE","key":"Zm9v","create_revision":"2"}],"#,
        r#""success":[{"request_put":{"key":"Zm9v","value":"YmFy"}}]}"#
    );
    check("etcdserverpb.TxnRequest", txn, printed);

    // Members of a oneof are printed even if zero.
    check(
        "etcdserverpb.Compare",
        r#"{"version":"0"}"#,
        r#"{"version":"0"}"#,
    );
}

#[test]
fn values_are_found_regardless_of_chunk_boundaries() {
    let body = br#" {"a":"}\"{"}  {"b":[{},{"c":1}]}{} "#;
    for piece in 1..body.len() {
        let mut splitter = Splitter::new(100);
        let mut found = Vec::new();
        for chunk in body.chunks(piece) {
            splitter.push(chunk);
            while let Some(value) = splitter.next().unwrap() {
                found.push(String::from_utf8(value.to_vec()).unwrap());
            }
        }
        splitter.end().unwrap();
        assert_eq!(
            found,
            [r#"{"a":"}\"{"}"#, r#"{"b":[{},{"c":1}]}"#, "{}"],
            "in pieces of {piece}"
        );
    }
}

#[test]
fn a_body_that_is_not_an_object_or_too_large_is_refused() {
    let refused = |text: &[u8]| {
        let mut splitter = Splitter::new(20);
        splitter.push(text);
        splitter
            .next()
            .and_then(|_| splitter.end())
            .unwrap_err()
            .code()
    };
    assert_eq!(refused(b"[1]"), Code::InvalidArgument);
    assert_eq!(refused(b"{\"a\":"), Code::InvalidArgument);
    assert_eq!(refused(&[b'{'; 21]), Code::ResourceExhausted);
}

/// Sends one request and reads the whole response.
async fn post(router: &axum::Router, path: &str, body: &str) -> (StatusCode, String) {
    let request = Request::post(path)
        .body(Body::from(body.to_owned()))
        .unwrap();
    let response = within(router.clone().oneshot(request)).await.unwrap();
    let status = response.status();
    let body = within(response.into_body().collect())
        .await
        .unwrap()
        .to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// Removes the header, which differs between runs.
fn bare(text: &str) -> String {
    let Some(start) = text.find("\"header\":{") else {
        return text.to_owned();
    };
    let end = start + text[start..].find('}').unwrap() + 1;
    let end = end + usize::from(text[end..].starts_with(','));
    format!("{}{}", &text[..start], &text[end..])
}

#[test]
fn keys_leases_and_members_are_served() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();
        let check = async |path: &str, body: &str, expected: &str| {
            let (status, text) = post(&router, path, body).await;
            assert_eq!(
                (status, bare(&text).as_str()),
                (StatusCode::OK, expected),
                "{path} {body}: {text}"
            );
        };
        check("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#, "{}").await;
        let (_, put) = post(
            &router,
            "/v3/kv/put",
            r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#,
        )
        .await;
        let id = alone.member.status().id.0;
        let header = format!(
            "{{\"header\":{{\"cluster_id\":\"12\",\"member_id\":\"{id}\",\"revision\":\"3\",\"raft_term\":\""
        );
        assert!(put.starts_with(&header), "{put}");

        let kv = r#""create_revision":"2","mod_revision":"3","version":"2","value":"YmF6"}"#;
        check(
            "/v3/kv/range",
            r#"{"key":"Zm9v"}"#,
            &format!(r#"{{"kvs":[{{"key":"Zm9v",{kv}],"count":"1"}}"#),
        )
        .await;
        check(
            "/v3beta/kv/range",
            r#"{"key":"Zm9v","count_only":true}"#,
            r#"{"count":"1"}"#,
        )
        .await;
        let txn = r#"{"success":[{"requestDeleteRange":{"key":"Zm9v"}}]}"#;
        let (_, text) = post(&router, "/v3/kv/txn", txn).await;
        let deleted = r#""succeeded":true,"responses":[{"response_delete_range":{"header":{"revision":"4"},"deleted":"1"}}]}"#;
        assert!(text.ends_with(deleted), "{text}");

        check("/v3/kv/deleterange", r#"{"key":"Zm9v"}"#, "{}").await;
        check("/v3/kv/compaction", r#"{"revision":3}"#, "{}").await;
        check(
            "/v3/lease/grant",
            r#"{"TTL":"100","ID":7}"#,
            r#"{"ID":"7","TTL":"100"}"#,
        )
        .await;
        for path in ["/v3/lease/leases", "/v3/kv/lease/leases"] {
            check(path, "", r#"{"leases":[{"ID":"7"}]}"#).await;
        }
        for path in ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] {
            let (_, text) = post(&router, path, r#"{"ID":7}"#).await;
            assert!(text.ends_with(r#","grantedTTL":"100"}"#), "{text}");
        }
        check(
            "/v3/lease/keepalive",
            r#"{"ID":7}"#,
            "{\"result\":{\"ID\":\"7\",\"TTL\":\"100\"}}\n",
        )
        .await;
        check("/v3/kv/lease/revoke", r#"{"ID":7}"#, "{}").await;
        let (_, members) = post(&router, "/v3/cluster/member/list", "{}").await;
        assert!(
            members.contains(r#""members":[{"ID":""#)
                && members.contains(r#""peerURLs":["http://"#),
            "{members}"
        );

        let (_, status) = post(&router, "/v3/maintenance/status", "").await;
        assert!(
            status.contains(r#","version":"3.7.5","dbSize":""#),
            "{status}"
        );

        let answered = |text: &str| (StatusCode::OK, text.to_owned());
        assert_eq!(
            post(&router, "/v3/maintenance/defragment", "{}").await,
            answered("{}")
        );

        let move_leader = format!(r#"{{"targetID":"{id}"}}"#);
        assert_eq!(
            post(&router, "/v3/maintenance/transfer-leadership", &move_leader).await,
            answered("{}")
        );

        let (_, snapshot) = post(&router, "/v3/maintenance/snapshot", "").await;
        let last = snapshot.lines().last().unwrap();
        assert!(
            last.starts_with(r#"{"result":{"blob":""#),
            "no header before the checksum: {}",
            &last[..40]
        );
        alone.member.shutdown().await;
    });
}

#[test]
fn failures_have_the_codes_of_grpc_and_http() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();
        let check = async |path: &str, body: &str, status: u16, code: u8, message: &str| {
            let expected = format!(r#"{{"code":{code},"message":"{message}"}}"#);
            let got = post(&router, path, body).await;
            assert_eq!(
                got,
                (StatusCode::from_u16(status).unwrap(), expected),
                "{path} {body}"
            );
        };
        check("/v3/kv/put", "", 400, 3, "etcdserver: key is not provided").await;
        check("/v3/kv/put", r#"{"key":"#, 400, 3, "unexpected EOF").await;
        check(
            "/v3/kv/put",
            "key",
            400,
            3,
            "invalid character 'k' looking for beginning of value",
        )
        .await;
        let future = "etcdserver: mvcc: required revision is a future revision";
        check(
            "/v3/kv/range",
            r#"{"key":"Zm9v","revision":"99"}"#,
            400,
            11,
            future,
        )
        .await;
        check(
            "/v3/lease/revoke",
            r#"{"ID":9}"#,
            404,
            5,
            "etcdserver: requested lease not found",
        )
        .await;
        check("/v3/kv/nothing", "{}", 404, 5, "Not Found").await;
        let wrong = post(&router, "/v3/kv/put", r#"{"key":5}"#).await;
        assert!(
            wrong.0 == StatusCode::BAD_REQUEST && wrong.1.contains(r#""code":3"#),
            "{wrong:?}"
        );

        let get = Request::get("/v3/kv/range").body(Body::empty()).unwrap();
        let response = router.clone().oneshot(get).await.unwrap();
        assert_eq!(response.status(), StatusCode::NOT_IMPLEMENTED);

        let large = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "YWFh".repeat(700_000));
        let (status, text) = post(&router, "/v3/kv/put", &large).await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        assert!(
            text.contains("\"code\":8,\"message\":\"grpc: received message larger than max (2100"),
            "{text}"
        );

        let watch = format!(
            r#"{{"create_request":{{"key":"{}"}}}}"#,
            "YWFh".repeat(700_000)
        );
        let (status, text) = post(&router, "/v3/watch", &watch).await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        assert!(
            text.contains("larger than max (2100010 vs. 2097152)"),
            "{text}"
        );

        let large = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "YWFh".repeat(600_000));
        check(
            "/v3/kv/put",
            &large,
            400,
            3,
            "etcdserver: request is too large",
        )
        .await;

        // The HTTP status reflects an error of a stream that fails immediately.
        let (status, text) = post(&router, "/v3/lease/keepalive", "[]").await;
        assert_eq!(status, StatusCode::BAD_REQUEST);

        let expected = "{\"error\":{\"code\":3,\"message\":\"invalid character '[' looking for beginning of value\"}}\n";
        assert_eq!(text, expected);

        // A call with a single request refuses it before there is a stream.
        check("/v3/election/observe", "{", 400, 3, "unexpected EOF").await;
        alone.member.shutdown().await;
    });
}

#[test]
fn a_delete_above_the_request_limit_is_refused() {
    run(async {
        let alone = Alone::start().await;
        let config = EdgeConfig {
            max_request_bytes: 100,
            ..EdgeConfig::default()
        };
        let router = Edge::new(alone.member.clone(), config).router();

        let large = format!(r#"{{"key":"{}"}}"#, "YWFh".repeat(50));
        let (_, text) = post(&router, "/v3/kv/deleterange", &large).await;
        assert!(text.contains("etcdserver: request is too large"), "{text}");
        alone.member.shutdown().await;
    });
}

#[test]
fn a_disabled_gateway_is_not_found() {
    run(async {
        let alone = Alone::start().await;
        let http = HttpConfig {
            enable_grpc_gateway: false,
            ..HttpConfig::default()
        };
        let router = Edge::new(
            alone.member.clone(),
            EdgeConfig {
                http,
                ..EdgeConfig::default()
            },
        )
        .router();
        let got = post(&router, "/v3/kv/range", r#"{"key":"Zm9v"}"#).await;
        assert_eq!(
            got,
            (StatusCode::NOT_FOUND, "404 page not found\n".to_owned())
        );
        alone.member.shutdown().await;
    });
}

#[test]
fn a_watch_sends_a_line_per_response_and_ends_with_its_client() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();
        let body =
            r#"{"create_request":{"key":"Zm9v"}} {"create_request":{"key":"YmFy","watch_id":"5"}}"#;
        let request = Request::post("/v3/watch").body(Body::from(body)).unwrap();
        let response = within(router.clone().oneshot(request)).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);

        let mut body = response.into_body();
        let mut line = async || {
            let frame = within(body.frame()).await.unwrap().unwrap();
            String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
        };
        let created = line().await;
        assert!(
            created.starts_with(r#"{"result":{"header":{"cluster_id":"12","#),
            "{created}"
        );
        assert!(
            created.ends_with("\"created\":true}}\n") && !created.contains("watch_id"),
            "{created}"
        );
        assert!(
            line()
                .await
                .ends_with("\"watch_id\":\"5\",\"created\":true}}\n")
        );

        post(&router, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
        let event = r#","events":[{"kv":{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}]}}"#;
        let put = line().await;
        assert!(put.ends_with(&format!("{event}\n")), "{put}");

        post(&router, "/v3/kv/deleterange", r#"{"key":"Zm9v"}"#).await;
        let deleted = line().await;
        let event = r#","events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"3"}}]}}"#;
        assert!(deleted.ends_with(&format!("{event}\n")), "{deleted}");
        assert!(!alone.member.reader().nobody_watches());

        drop(body);
        assert!(alone.member.reader().nobody_watches());
        let metrics = alone.member.metrics();
        assert_eq!(
            metrics
                .rpc
                .handled("/etcdserverpb.Watch/Watch", Code::Cancelled),
            1
        );
        alone.member.shutdown().await;
    });
}

#[test]
fn a_call_waits_while_the_stream_limit_is_reached() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(
            alone.member.clone(),
            EdgeConfig {
                concurrent_streams_max: 2,
                ..EdgeConfig::default()
            },
        )
        .router();
        let open = async || {
            let body = Body::from(r#"{"create_request":{"key":"Zm9v"}}"#);
            within(
                router
                    .clone()
                    .oneshot(Request::post("/v3/watch").body(body).unwrap()),
            )
            .await
            .unwrap()
        };
        let streams = [open().await, open().await];
        let waiting = post(&router, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());

        // Requests that need no stream are still answered, and the call keeps waiting.
        assert_eq!(
            post(&router, "/v3/nothing", "").await.0,
            StatusCode::NOT_FOUND
        );
        assert!(futures::poll!(&mut waiting).is_pending());

        drop(streams);
        assert_eq!(waiting.await.0, StatusCode::OK);
        alone.member.shutdown().await;
    });
}

/// The next line of a streamed response.
async fn line(body: &mut Body) -> String {
    let frame = within(body.frame()).await.unwrap().unwrap();
    bare(std::str::from_utf8(frame.data_ref().unwrap()).unwrap())
}

const CREATE: &str = r#"{"create_request":{"key":"Zm9v"}}"#;
const CREATED: &str = "{\"result\":{\"created\":true}}\n";

#[test]
fn a_malformed_request_ends_the_requests_of_a_stream_but_not_its_responses() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();

        let (_, renewed) = post(&router, "/v3/lease/keepalive", r#"{"ID":7},{"ID":8}"#).await;
        assert_eq!(bare(&renewed), "{\"result\":{\"ID\":\"7\"}}\n");

        let body = Body::from(format!("{CREATE} nonsense {CREATE}"));
        let request = Request::post("/v3/watch").body(body).unwrap();
        let response = within(router.clone().oneshot(request)).await.unwrap();
        let mut body = response.into_body();
        assert_eq!(line(&mut body).await, CREATED);

        post(&router, "/v3/kv/put", r#"{"key":"Zm9v"}"#).await;
        let event = line(&mut body).await;
        assert!(event.starts_with(r#"{"result":{"events":"#), "{event}");

        drop(body);
        assert!(alone.member.reader().nobody_watches());
        alone.member.shutdown().await;
    });
}

#[test]
fn a_broken_body_ends_its_stream_with_an_error() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();

        for text in [CREATE.to_owned(), format!("{CREATE} nonsense")] {
            let pieces = futures::stream::iter([Ok(text), Err(Status::unavailable("broken"))]);
            let request = Request::post("/v3/watch").body(Body::from_stream(pieces));
            let response = within(router.clone().oneshot(request.unwrap())).await;
            let body = within(response.unwrap().into_body().collect()).await;

            let lines = body.unwrap().to_bytes();
            let last = b"{\"error\":{\"code\":14,\"message\":\"broken\"}}\n";
            assert!(lines.ends_with(last), "{lines:?}");
            assert!(alone.member.reader().nobody_watches());
        }
        alone.member.shutdown().await;
    });
}

#[test]
fn a_call_ends_at_the_timeout_in_its_header() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();
        let limited = async |path: &str, body: &'static str, timeout: &str| {
            let request = Request::post(path).header("grpc-timeout", timeout);
            let request = request.body(Body::from(body)).unwrap();
            within(router.clone().oneshot(request)).await.unwrap()
        };
        let expired = r#"{"code":4,"message":"context deadline exceeded"}"#;

        post(&router, "/v3/lease/grant", r#"{"ID":7,"TTL":600}"#).await;
        post(&router, "/v3/lease/grant", r#"{"ID":8,"TTL":600}"#).await;
        let holder = limited("/v3/lock/lock", r#"{"name":"bA==","lease":7}"#, "1H").await;
        assert_eq!(holder.status(), StatusCode::OK);

        let waiter = limited("/v3/lock/lock", r#"{"name":"bA==","lease":8}"#, "50m").await;
        assert_eq!(waiter.status(), StatusCode::GATEWAY_TIMEOUT);
        assert_eq!(line(&mut waiter.into_body()).await, expired);

        // On a busy machine, the time may be over before the watch has been created.
        let watch = limited("/v3/watch", CREATE, "50m").await.into_body();
        let lines = within(watch.collect()).await.unwrap().to_bytes();
        let last = format!("{{\"error\":{expired}}}\n");
        assert!(lines.ends_with(last.as_bytes()), "{lines:?}");
        alone.member.shutdown().await;
    });
}

#[test]
fn paths_are_unescaped_and_cleaned() {
    run(async {
        let alone = Alone::start().await;
        let router = Edge::new(alone.member.clone(), EdgeConfig::default()).router();

        for path in ["/v3/lease/%6ceases", "/v3beta/lease%2Fleases"] {
            assert_eq!(post(&router, path, "").await.0, StatusCode::OK, "{path}");
        }
        for path in ["/v3/", "/v3beta/", "/v3/%ff", "/v3/lease/%256ceases"] {
            let (_, text) = post(&router, path, "").await;
            assert_eq!(text, r#"{"code":5,"message":"Not Found"}"#, "{path}");
        }

        for (path, location) in [("//v3/kv/put", "/v3/kv/put"), ("/v3?a", "/v3/?a")] {
            let request = Request::post(path).body(Body::empty()).unwrap();
            let response = within(router.clone().oneshot(request)).await.unwrap();
            assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
            assert_eq!(response.headers()["location"], location);
        }
        alone.member.shutdown().await;
    });
}
