//! Where Kontiki's gateway differs from etcd's on purpose. Each entry pins both sides, so one that
//! is no longer true fails. docs/guide/etcd.md has the same list for users.

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};

use super::spelling::Value;
use crate::store::gateway::wire::Request;

/// A spelling of a field's value that etcd refuses with 400 and code 3.
pub struct Oddity {
    pub covers: &'static str,
    /// Takes the field's name, and returns `None` if the entry does not cover the field.
    pub spell: fn(&str, &Value) -> Option<String>,
    pub verdict: Verdict,
}

#[derive(Clone, Copy)]
pub enum Verdict {
    /// Kontiki answers as etcd does to the usual spelling.
    Accepted,
    /// Kontiki refuses it in the same way, but with these words. Those of etcd's parser change from
    /// build to build, so that no program can rely on them.
    Refused(&'static str),
}

pub const ODDITIES: &[Oddity] = &[
    Oddity {
        covers: "a plus sign in a quoted integer",
        spell: |_, value| natural(value).map(|number| format!("\"+{number}\"")),
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "leading zeros in a quoted integer",
        spell: |_, value| natural(value).map(|number| format!("\"00{number}\"")),
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "a fraction that an f64 loses",
        spell: |_, value| {
            let small = natural(value).filter(|number| (1..100).contains(number));
            small.map(|number| format!("{number}.0000000000000000000000001"))
        },
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "a repeated field, of which the last counts",
        spell: |name, value| key(name, value).map(|key| format!(r#""eg==","key":"{key}""#)),
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "padded base64 whose line breaks are no multiple of four",
        spell: |name, value| {
            let padded = key(name, value).filter(|key| key.ends_with('='));
            padded.map(|key| format!(r#""{key}\n""#))
        },
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "base64 with half of its padding",
        spell: |_, value| match value {
            Value::Bytes(bytes) if bytes.len() % 3 == 1 => {
                Some(format!(r#""{}=""#, BASE64_STANDARD_NO_PAD.encode(bytes)))
            }
            _ => None,
        },
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "half a surrogate pair in an unknown field",
        spell: |name, value| key(name, value).map(|key| format!(r#""{key}","y":"\ud83d""#)),
        verdict: Verdict::Accepted,
    },
    Oddity {
        covers: "an integer with a fraction",
        spell: |_, value| natural(value).map(|_| "1.5".to_owned()),
        verdict: Verdict::Refused("invalid value for int64 field"),
    },
    Oddity {
        covers: "an integer out of range",
        spell: |_, value| natural(value).map(|_| (1_u64 << 63).to_string()),
        verdict: Verdict::Refused("invalid value for int64 field"),
    },
    Oddity {
        covers: "a space in a quoted integer",
        spell: |_, value| natural(value).map(|number| format!("\" {number}\"")),
        verdict: Verdict::Refused("invalid value for int64 field"),
    },
    Oddity {
        covers: "a quoted boolean",
        spell: |_, value| matches!(value, Value::Bool(_)).then(|| "\"true\"".to_owned()),
        verdict: Verdict::Refused("invalid value for bool field"),
    },
    Oddity {
        covers: "a boolean for an enum",
        spell: |_, value| matches!(value, Value::Enum(..)).then(|| "true".to_owned()),
        verdict: Verdict::Refused("invalid value for"),
    },
    Oddity {
        covers: "both alphabets of base64 in one value",
        spell: |name, value| key(name, value).map(|_| "\"+-AA\"".to_owned()),
        verdict: Verdict::Refused("invalid base64 for field key"),
    },
    Oddity {
        covers: "a number for bytes",
        spell: |name, value| key(name, value).map(|_| "1234".to_owned()),
        verdict: Verdict::Refused("invalid base64 for field key"),
    },
    Oddity {
        covers: "an object for a list",
        spell: |_, value| matches!(value, Value::List(_)).then(|| "{}".to_owned()),
        verdict: Verdict::Refused("expected a list for field"),
    },
    Oddity {
        covers: "null in a list",
        spell: |_, value| matches!(value, Value::List(_)).then(|| "[null]".to_owned()),
        verdict: Verdict::Refused("expected an object of type"),
    },
    Oddity {
        covers: "two fields of a oneof",
        spell: |name, _| (name == "request_put").then(|| r#"{},"request_txn":{}"#.to_owned()),
        verdict: Verdict::Refused("oneof etcdserverpb.RequestOp.request is already set"),
    },
    Oddity {
        covers: "text that is not JSON",
        spell: |name, value| key(name, value).map(|_| "'YQ=='".to_owned()),
        verdict: Verdict::Refused("expected value at line"),
    },
];

fn natural(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(number @ 0..) => Some(*number),
        _ => None,
    }
}

fn key(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::Bytes(bytes) if name == "key" => Some(BASE64_STANDARD.encode(bytes)),
        _ => None,
    }
}

/// A request that changes nothing, and the status and a part of the body of each answer.
pub struct Difference {
    pub covers: &'static str,
    pub request: Request,
    pub etcd: (u16, &'static str),
    pub kontiki: (u16, &'static str),
}

const SERVED: (u16, &str) = (200, r#"{"header":"#);

pub fn of_requests() -> Vec<Difference> {
    let range = |body: &str| Request::post("/v3/kv/range", body);
    let valid = range(r#"{"key":"YQ=="}"#);
    let at = |target: &str| Request::post(target, &valid.body);
    let nested = r#"{"success":[{"request_txn":"#.repeat(43) + "{}" + &"}]}".repeat(43);

    vec![
        // Release 0.5.0 served these.
        Difference {
            covers: "a malformed timeout is ignored",
            request: valid.clone().with("Grpc-Timeout: 5s"),
            etcd: (400, "invalid grpc-timeout: 5s"),
            kontiki: SERVED,
        },
        Difference {
            covers: "malformed binary metadata is ignored",
            request: valid.clone().with("Grpc-Metadata-A-Bin: *"),
            etcd: (400, "invalid binary header"),
            kontiki: SERVED,
        },
        Difference {
            covers: "a form cannot override its method",
            request: valid
                .clone()
                .with("Content-Type: application/x-www-form-urlencoded")
                .with("X-HTTP-Method-Override: GET"),
            etcd: (501, "Method Not Allowed"),
            kontiki: SERVED,
        },
        Difference {
            covers: "a form feed before a request is a space",
            request: range(&format!("\x0c{}", valid.body)),
            etcd: (400, "looking for beginning of value"),
            kontiki: SERVED,
        },
        // etcd does not do what these clients ask for, and does not tell them.
        Difference {
            covers: "a quoted integer does not end at a separator",
            request: range(r#"{"key":"YQ==","limit":"1,000"}"#),
            etcd: SERVED,
            kontiki: (400, "invalid value for int64 field limit"),
        },
        Difference {
            covers: "a malformed first renewal is refused",
            request: Request::post("/v3/lease/keepalive", "nonsense"),
            etcd: (200, ""),
            kontiki: (
                400,
                r#"{"error":{"code":3,"message":"invalid character 'n'"#,
            ),
        },
        Difference {
            covers: "a malformed first request of a watch is refused, not left unanswered",
            request: Request::post("/v3/watch", "nonsense").with("Grpc-Timeout: 2S"),
            etcd: (504, r#""code":4"#),
            kontiki: (
                400,
                r#"{"error":{"code":3,"message":"invalid character 'n'"#,
            ),
        },
        // Limits.
        Difference {
            covers: "JSON nests at most 127 levels",
            request: Request::post("/v3/kv/txn", &nested),
            etcd: SERVED,
            kontiki: (400, "recursion limit exceeded"),
        },
        Difference {
            covers: "the text of a request has at most twice the size of the largest message",
            request: range(&format!(r#"{{"key":"YQ=="{}}}"#, " ".repeat(6 << 20))),
            etcd: SERVED,
            kontiki: (429, "grpc: received message larger than max (4194304)"),
        },
        // No client needs these.
        Difference {
            covers: "a body that is no object is refused in other words",
            request: range("[]"),
            etcd: (400, "unexpected token ["),
            kontiki: (400, "invalid character '[' looking for beginning of value"),
        },
        Difference {
            covers: "the prefix of a path is not unescaped",
            request: at("/%763/kv/range"),
            etcd: SERVED,
            kontiki: (404, "404 page not found"),
        },
        Difference {
            covers: "a path with a malformed escape is unknown",
            request: at("/v3/kv/%zz"),
            etcd: (400, "400 Bad Request"),
            kontiki: (404, r#"{"code":5,"message":"Not Found"}"#),
        },
        Difference {
            covers: "gRPC's content type outside of the gateway is gRPC, also over HTTP/1.1",
            request: at("/v2/kv/range").with("Content-Type: application/grpc"),
            etcd: (404, "404 page not found"),
            kontiki: (200, ""),
        },
        Difference {
            covers: "an error has no trailer",
            request: range("").with("TE: trailers"),
            etcd: (400, r#"is not provided"} {"grpc-trailer-content-type":"#),
            kontiki: (400, r#"is not provided"} {}"#),
        },
        Difference {
            covers: "the redirect of a GET has no page",
            request: Request {
                method: "GET",
                ..at("//v3/kv/range")
            },
            etcd: (307, "Temporary Redirect"),
            kontiki: (307, ""),
        },
    ]
}
