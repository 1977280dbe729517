//! Random calls from a seed: a message, its spelling, and the HTTP around it.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::answer::Call;
use super::differences::{ODDITIES, Oddity};
use super::spelling::{Fields, Value, spell};
use crate::store::gateway::wire::Request;

/// The last two have the characters in which the alphabets of base64 differ.
const KEYS: &[&[u8]] = &[b"a", b"ab", b"abc", b"b", b"c\xff\xfe", b"c\xfb\xef\xbe"];
const ENDS: &[&[u8]] = &[b"", b"b", b"d", b"d"];
/// No range has these: a watched key gets large values, and `keys_only` differs for a leased one.
const WATCHED: &[u8] = b"w";
const LEASED: &[u8] = b"x";
/// No `f64` has the value of the large ones.
const LEASES: &[i64] = &[7, -3, (1 << 53) + 1, 7_587_848_875_715_122_000, i64::MAX];
const NAMES: &[&str] = &["", "a", "<é&\u{2028}😀>", "\"\\\n"];

const HEADERS: &[&str] = &[
    "Content-Type: application/json",
    "Content-Type: application/x-www-form-urlencoded",
    "Content-Type: application/grpc",
    "Accept: application/xml",
    "Accept-Encoding: gzip",
    "Connection: close",
    "Origin: http://example.com",
    "Grpc-Timeout: 1H",
    "Grpc-Timeout: 0S",
    "Grpc-Metadata-Hasleader: true",
    "Grpc-Metadata-Other: é",
];
const CREDENTIALS: &[&str] = &[
    "Authorization: $root",
    "Authorization: Bearer $root",
    "Grpc-Metadata-Token: $root",
    "Authorization: $reader",
    "Authorization: nonsense",
    "Token: $root",
];
/// What may follow the last request in a body.
const TAILS: &[&str] = &[
    "", "", "", "", "\n", " \r\n\t", ",", "\0", "}", "[]", " null", "{\"a\":",
];

pub struct Requests {
    random: StdRng,
    has_credentials: bool,
}

impl Requests {
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            has_credentials: false,
        }
    }

    pub fn send_credentials(&mut self) {
        self.has_credentials = true;
    }

    /// A call, and perhaps the same one with an oddity.
    pub fn next(&mut self) -> (Call, Option<(&'static Oddity, Call)>) {
        match self.random.random_range(0..20) {
            0 | 1 => (self.watch(), None),
            2 => (self.keep_alive(), None),
            3 | 4 => (self.misdirected().into(), None),
            _ => self.unary(),
        }
    }

    fn unary(&mut self) -> (Call, Option<(&'static Oddity, Call)>) {
        let (route, fields) = self.message();
        let message = Value::Message(fields);
        let seed = self.random.random();
        let tail = self.pick(TAILS).to_owned() + self.pick(&["", "", r#"{"key":"eg=="}"#]);

        let mut plain = self.request(route, &(spell(&message, seed, None) + &tail));
        match self.random.random_range(0..10) {
            0 => plain.version = "HTTP/1.0",
            1 | 2 => plain.chunk_size = Some(self.pick(&[1, 7, 4096])),
            _ => {}
        }

        let oddity = ODDITIES.choose(&mut self.random).unwrap();
        let mut odd = plain.clone();
        odd.body = spell(&message, seed, Some(oddity)) + &tail;
        let is_odd = odd != plain && self.random.random_ratio(1, 2);
        (plain.into(), is_odd.then(|| (oddity, odd.into())))
    }

    fn watch(&mut self) -> Call {
        let filters = [Value::Enum(1, "NODELETE"), Value::Text("noput")];
        let filters = vec![filters.choose(&mut self.random).unwrap().clone()];
        let options = vec![
            ("prev_kv", self.flag()),
            ("fragment", self.flag()),
            ("filters", Value::List(filters)),
            ("watch_id", self.integer(LEASES)),
        ];
        let create = self.fields(vec![("key", Value::Bytes(WATCHED.into()))], options);
        let mut messages = vec![vec![("create_request", Value::Message(create))]];

        if self.random.random() {
            let range = vec![("key", self.bytes(KEYS)), ("range_end", self.bytes(ENDS))];
            let create = ("create_request", Value::Message(range));
            messages.push(vec![create, ("cancel_request", Value::Null)]);
        }

        let value = BASE64_STANDARD.encode(vec![0xfb; self.pick(&[1, 1500, 49_000, 200_000])]);
        let key = BASE64_STANDARD.encode(WATCHED);
        let put = Request::post(
            "/v3/kv/put",
            &format!(r#"{{"key":"{key}","value":"{value}"}}"#),
        );
        Call {
            responses: messages.len(),
            request: self.stream("watch", messages),
            // The watcher may have been refused.
            then: (!self.has_credentials).then_some(put),
        }
    }

    fn keep_alive(&mut self) -> Call {
        let count = self.random.random_range(1..4);
        let messages = (0..count)
            .map(|_| vec![("ID", self.integer(LEASES))])
            .collect();
        self.stream("lease/keepalive", messages).into()
    }

    fn stream(&mut self, route: &str, messages: Vec<Fields>) -> Request {
        let texts: Vec<_> = messages
            .into_iter()
            .map(|fields| spell(&Value::Message(fields), self.random.random(), None))
            .collect();
        let body = texts.join(self.pick(&["", "\n", " \r\n"])) + self.pick(TAILS);
        let request = self.request(route, &body);

        // On a connection that stays open, etcd's first response discards the unread messages.
        if texts.len() > 1 {
            request.with("Connection: close")
        } else {
            request
        }
    }

    /// A request with a wrong path or method, or without a message.
    fn misdirected(&mut self) -> Request {
        let route = self.pick(&["kv/put", "kv/range", "lease/revoke", "auth/role/get"]);
        let body = self.pick(&["", " \n", "{}"]);
        let mut request = self.request(route, body);

        let prefix = self.pick(&[
            "/",
            "/v2/",
            "/v3alpha/",
            "/V3/",
            "/v3/v3/",
            "/v3/%2e/",
            "//v3/",
            "/v3//",
            "/v3/./",
            "/a/../v3/",
            "/v3beta//",
            "//v3beta/",
        ]);
        let suffix = self.pick(&["/", "//", "/.", "/..", "/a", ":a", ";a", "%20", "%ff"]);
        let query = self.pick(&["", "?a=//"]);
        match self.random.random_range(0..6) {
            0 => request.target = format!("{prefix}{route}{query}"),
            1 => request.target = format!("/v3/{route}{suffix}{query}"),
            2 => request.target = format!("/v3/{}", route.to_uppercase()),
            3 => {
                request.target = self
                    .pick(&["/v3", "/v3/", "/v3beta", "/v3beta/"])
                    .to_owned()
                    + query
            }
            4 => request.method = self.pick(&["GET", "HEAD", "PUT", "DELETE", "OPTIONS", "post"]),
            _ => {}
        }

        // Kontiki answers gRPC's content type on an unknown path as an unknown service.
        request.headers.retain(|header| !header.ends_with("/grpc"));
        request
    }

    fn request(&mut self, route: &str, body: &str) -> Request {
        let prefix = self.pick(&["/v3", "/v3", "/v3beta", "http://localhost/v3"]);
        let route = match route.rsplit_once('/') {
            Some((service, method)) if self.random.random_ratio(1, 10) => {
                format!("{service}%2F{method}")
            }
            _ => route.to_owned(),
        };
        let query = self.pick(&["", "", "", "?", "?key=eg==&limit=1", "?%zz"]);

        let mut request = Request::post(&format!("{prefix}/{route}{query}"), body);
        if self.random.random() {
            request = request.with(self.pick(HEADERS));
        }
        if self.has_credentials {
            request = request.with(self.pick(CREDENTIALS));
        }
        request
    }
}

/// The messages of unary calls.
impl Requests {
    fn message(&mut self) -> (&'static str, Fields) {
        let lease = ("ID", self.integer(LEASES));
        let name = Value::Text(self.pick(NAMES));

        match self.random.random_range(0..20) {
            0..4 => ("kv/put", self.put()),
            4..8 => ("kv/range", self.range()),
            8 => ("kv/deleterange", self.delete()),
            9..12 => ("kv/txn", self.transaction()),
            12 => {
                let physical = vec![("physical", self.flag())];
                let revision = vec![("revision", self.integer(&[3, 1 << 40]))];
                ("kv/compaction", self.fields(revision, physical))
            }
            13 => (
                "lease/grant",
                vec![lease, ("TTL", self.integer(&[3600, 1 << 40]))],
            ),
            14 => (self.pick(&["lease/revoke", "kv/lease/revoke"]), vec![lease]),
            15 => {
                let route = self.pick(&["lease/timetolive", "kv/lease/timetolive"]);
                (route, vec![lease, ("keys", self.flag())])
            }
            // Any change of users or roles would make the tokens stale.
            _ if self.has_credentials => {
                let route = self.pick(&["auth/user/list", "auth/role/get", "auth/status"]);
                (route, vec![("role", name)])
            }
            _ => self.users_and_roles(name),
        }
    }

    fn users_and_roles(&mut self, name: Value) -> (&'static str, Fields) {
        let role = Value::Text(self.pick(NAMES));
        let key = ("key", self.bytes(KEYS));

        match self.random.random_range(0..8) {
            0 => ("auth/role/add", vec![("name", name)]),
            1 => (
                self.pick(&["auth/role/get", "auth/role/delete"]),
                vec![("role", role)],
            ),
            2 => {
                let kind = ("permType", self.variant(&["READ", "WRITE", "READWRITE"]));
                let permission = Value::Message(self.fields(vec![key], vec![kind]));
                (
                    "auth/role/grant",
                    vec![("name", name), ("perm", permission)],
                )
            }
            3 => ("auth/role/revoke", vec![("role", role), key]),
            4 => {
                let options = Value::Message(vec![("no_password", Value::Bool(true))]);
                ("auth/user/add", vec![("name", name), ("options", options)])
            }
            5 => ("auth/user/grant", vec![("user", name), ("role", role)]),
            6 => {
                let route = self.pick(&["auth/user/get", "auth/user/delete", "auth/user/revoke"]);
                (route, vec![("name", name), ("role", role)])
            }
            _ => (self.pick(&["auth/user/list", "auth/role/list"]), Vec::new()),
        }
    }

    fn put(&mut self) -> Fields {
        let key = if self.random.random_ratio(1, 4) {
            vec![
                ("key", Value::Bytes(LEASED.into())),
                ("lease", self.integer(LEASES)),
            ]
        } else {
            vec![("key", self.bytes(KEYS))]
        };
        let options = vec![
            ("value", self.bytes(&[b"", b"1", b"\0\xff", &[0xfb; 900]])),
            ("prev_kv", self.flag()),
            ("ignore_value", self.flag()),
        ];
        self.fields(key, options)
    }

    fn range(&mut self) -> Fields {
        let key = vec![("key", self.bytes(KEYS)), ("range_end", self.bytes(ENDS))];
        let options = vec![
            ("limit", self.integer(&[0, 1, 2, -1, i64::MIN])),
            ("revision", self.integer(&[0, 0, 2, 10, -1, 1 << 40])),
            ("sort_order", self.variant(&["NONE", "ASCEND", "DESCEND"])),
            (
                "sort_target",
                self.variant(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]),
            ),
            ("serializable", self.flag()),
            ("keys_only", self.flag()),
            ("count_only", self.flag()),
            ("min_mod_revision", self.integer(&[0, 100])),
            ("max_create_revision", self.integer(&[0, 300])),
        ];
        self.fields(key, options)
    }

    fn delete(&mut self) -> Fields {
        let key = vec![("key", self.bytes(KEYS))];
        let options = vec![("range_end", self.bytes(ENDS)), ("prev_kv", self.flag())];
        self.fields(key, options)
    }

    fn transaction(&mut self) -> Fields {
        let operands = [
            ("version", self.integer(&[0, 1, 2])),
            ("create_revision", self.integer(&[0, 100])),
            ("mod_revision", self.integer(&[0, 100])),
            ("value", self.bytes(&[b"", b"1"])),
            ("lease", self.integer(&[0, 7])),
        ];
        let key = vec![("key", self.bytes(KEYS))];
        let options = vec![
            (
                "result",
                self.variant(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]),
            ),
            (
                "target",
                self.variant(&["VERSION", "CREATE", "MOD", "VALUE", "LEASE"]),
            ),
            operands.choose(&mut self.random).unwrap().clone(),
        ];
        let comparison = Value::Message(self.fields(key, options));

        let success = vec![("success", Value::List(vec![self.operation()]))];
        let options = vec![
            ("compare", Value::List(vec![comparison])),
            ("failure", Value::List(vec![self.operation()])),
        ];
        self.fields(success, options)
    }

    fn operation(&mut self) -> Value {
        let (name, fields) = match self.random.random_range(0..8) {
            0..3 => ("request_put", self.put()),
            3..6 => ("request_range", self.range()),
            6 => ("request_delete_range", self.delete()),
            _ => ("request_txn", self.transaction()),
        };
        Value::Message(vec![(name, Value::Message(fields))])
    }

    /// Each optional field is there, absent or `null`.
    fn fields(&mut self, mut fields: Fields, optional: Fields) -> Fields {
        for (name, value) in optional {
            match self.random.random_range(0..10) {
                0..4 => fields.push((name, value)),
                4 => fields.push((name, Value::Null)),
                _ => {}
            }
        }
        fields
    }

    /// One of an enum's values, or a name that it lacks.
    fn variant(&mut self, names: &[&'static str]) -> Value {
        if self.random.random_ratio(1, 10) {
            return Value::Text(self.pick(&["", "1", "descend"]));
        }

        let number = self.random.random_range(0..names.len());
        Value::Enum(number as i64, names[number])
    }

    fn integer(&mut self, choices: &[i64]) -> Value {
        Value::Integer(self.pick(choices))
    }

    fn bytes(&mut self, choices: &[&[u8]]) -> Value {
        Value::Bytes(self.pick(choices).into())
    }

    fn flag(&mut self) -> Value {
        Value::Bool(self.random.random())
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }
}
