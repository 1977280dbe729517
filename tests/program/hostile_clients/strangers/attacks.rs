//! Generates what a stranger sends: little on the wire, much in memory, and never finished.

use std::iter::once;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

pub const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_SIZE_MAX: usize = 16 << 10;
/// An attack stops adding streams at this size.
const WIRE_SIZE_MAX: usize = 16 << 20;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xf0;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// The entry of HPACK's static table that replaces the POST of [`head`].
const GET: u8 = 0x82;

/// The host of the test's Ingress.
pub const HOST: &str = "stalls.example.com";

/// What each connection of a flood sends.
pub struct Attack {
    pub description: String,
    pub bytes: Vec<u8>,
    /// The bytes are sent instead of a TLS handshake.
    pub is_raw: bool,
    pub reads: bool,
}

/// `paths` are those that the port serves. Some of them should wait for a body.
pub fn generate(rng: &mut StdRng, paths: &[&str], is_tls: bool) -> Attack {
    let path = *paths.choose(rng).unwrap();
    let kind = rng.random_range(0..12);
    let (description, bytes) = match kind {
        0 if is_tls => handshake(rng),
        0 => message(rng),
        1 | 2 => http1(rng, path),
        3 => websocket(rng),
        4 => table(rng, path),
        _ => http2(rng, path),
    };

    let reads = rng.random();
    Attack {
        description: format!("{description}; reads: {reads}"),
        bytes,
        is_raw: kind == 0,
        reads,
    }
}

/// One connection that asks for more than a port has: requests with long queries and no body.
///
/// The parameters are empty. They are charged like others, which a debug build takes seconds to
/// parse, or on a busy machine longer than the test can wait.
pub fn long_queries(path: &str) -> Vec<u8> {
    let head = head(&format!("{path}?{}", "&".repeat(60_000)));
    let streams = (0..190).map(|n| block(2 * n + 1, &head, 0, true));
    connection(None, streams)
}

/// Many short requests for a large page, with windows that let each response be queued whole.
pub fn scrapes() -> Attack {
    const WINDOW: u32 = 1 << 30;
    let connection_window = frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes());
    let mut head = head("/metrics");
    head[0] = GET;
    let streams = (0..300).map(|n| block(2 * n + 1, &head, END_STREAM, true));
    Attack {
        description: "scrapes that are never read".to_owned(),
        bytes: connection(Some(WINDOW), once(connection_window).chain(streams)),
        is_raw: false,
        reads: false,
    }
}

/// Small and large sizes are equally likely, and so is one near the limit.
fn size(rng: &mut StdRng, max: usize) -> usize {
    if rng.random() {
        rng.random_range(max.div_ceil(2)..=max)
    } else {
        (max as f64).powf(rng.random()) as usize
    }
}

/// A `ClientHello` that lacks its end, in records of any size.
fn handshake(rng: &mut StdRng) -> (String, Vec<u8>) {
    let sent = size(rng, 65_000);
    let record_size = size(rng, FRAME_SIZE_MAX);
    let hello = [&b"\x01\0\xff\xf0\x03\x03"[..], &vec![0; sent]].concat();

    let record = |part: &[u8]| {
        let length = u16::try_from(part.len()).unwrap().to_be_bytes();
        [b"\x16\x03\x01", &length[..], part].concat()
    };
    (
        format!("{sent} bytes of a handshake, in records of {record_size}"),
        hello.chunks(record_size).flat_map(record).collect(),
    )
}

/// The start of a message of DNS, or of the members' handshake.
fn message(rng: &mut StdRng) -> (String, Vec<u8>) {
    let start = *[&b"\xff\xff"[..], b"kontikiP"].choose(rng).unwrap();
    let sent = size(rng, 65_000);
    (
        format!("{sent} bytes after {start:?}"),
        [start, &vec![0; sent]].concat(),
    )
}

fn target(rng: &mut StdRng, path: &str) -> (String, String) {
    let (start, item) = *[
        ("", ""),
        ("", ""),
        ("?", "a&"),
        ("?", "a=b&"),
        ("?fieldSelector=", "a=b,"),
        ("?x=", "%ff"),
        ("/", "a/"),
        ("/", "%01"),
    ]
    .choose(rng)
    .unwrap();
    let count = size(rng, 60_000) / item.len().max(1);
    (
        format!("{path}{start}({item} x {count})"),
        format!("{path}{start}{}", item.repeat(count)),
    )
}

fn long_header(rng: &mut StdRng) -> (&'static str, String) {
    let (name, start, item) = *[
        ("x", "", "a"),
        ("cookie", "", "a=b;"),
        ("authorization", "Bearer ", "a"),
        ("x-forwarded-for", "", "::,"),
        ("accept", "", "a,"),
        ("impersonate-user", "", "a"),
        ("grpc-metadata-x", "", "a"),
    ]
    .choose(rng)
    .unwrap();
    let size_max = *[60_000, 400_000, 1_000_000].choose(rng).unwrap();
    let count = size(rng, size_max) / item.len();
    (name, format!("{start}{}", item.repeat(count)))
}

fn http1(rng: &mut StdRng, path: &str) -> (String, Vec<u8>) {
    let (shown, target) = target(rng, path);
    let headers: String = if rng.random() {
        let (name, value) = long_header(rng);
        format!("{name}: {value}\r\n")
    } else {
        (0..size(rng, 990)).map(|n| format!("x{n}:\r\n")).collect()
    };
    let head = |method: &str| format!("{method} {target} HTTP/1.1\r\nHost: {HOST}\r\n{headers}");

    let count = size(rng, 60_000);
    let (ending, text) = match rng.random_range(0..5) {
        0 => ("no end", head("POST")),
        1 => ("idle", head("GET") + "\r\n"),
        2 => {
            let request = head(["GET", "HEAD"].choose(rng).unwrap()) + "\r\n";
            let count = count.min(WIRE_SIZE_MAX / request.len());
            ("pipelined", request.repeat(count))
        }
        3 => {
            let body = format!("{{\"key\":\"{}", "a".repeat(size(rng, 2_000_000)));
            let length = "Content-Length: 3000000\r\n\r\n";
            ("part of a body", head("POST") + length + &body)
        }
        _ => {
            let chunked = "Transfer-Encoding: chunked\r\n\r\n";
            let chunks = "1\r\n \r\n".repeat(count);
            ("short chunks", head("POST") + chunked + &chunks)
        }
    };
    (
        format!(
            "HTTP/1 {shown}, {} bytes of headers, {ending}",
            headers.len()
        ),
        text.into_bytes(),
    )
}

fn websocket(rng: &mut StdRng) -> (String, Vec<u8>) {
    let path = *["/v3/watch", "/v3/lease/keepalive", "/api/v1/pods?watch=1"]
        .choose(rng)
        .unwrap();
    let upgrade = format!(
        "GET {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    // With a mask of zeros.
    let frame = |first: u8, declared: usize, sent: usize| {
        let length = (declared as u64).to_be_bytes();
        [&[first, 0xff][..], &length, &[0; 4], &vec![b' '; sent]].concat()
    };

    let sent = size(rng, 3_000_000);
    let (what, frames) = match rng.random_range(0..3) {
        0 => ("a frame", frame(0x82, sent + size(rng, 13 << 20), sent)),
        1 => {
            let fragments = frame(0, 1000, 1000).repeat(sent / 1000);
            ("fragments", [frame(0x02, 1, 1), fragments].concat())
        }
        _ => {
            let ping = [&b"\x89\xfd\0\0\0\0"[..], &[0; 125]].concat();
            ("pings", ping.repeat(sent / 125))
        }
    };
    (
        format!("WebSocket {path}, {sent} bytes of {what}"),
        [upgrade.into_bytes(), frames].concat(),
    )
}

fn http2(rng: &mut StdRng, path: &str) -> (String, Vec<u8>) {
    let (shown, target) = target(rng, path);
    let (named, fields) = fields(rng);
    let mut head = head(&target);
    if rng.random_ratio(1, 4) {
        head[0] = GET;
    }
    let whole = [&head[..], &fields].concat();

    let count = size(rng, 2000);
    let data_size = size(rng, FRAME_SIZE_MAX);
    // The prefix of a gRPC message that is never complete.
    let message = frame(DATA, 0, 0, b"\0\0\x18\0\0");
    let (ending, stream) = match rng.random_range(0..8) {
        0 | 1 => ("no end", block(0, &whole, 0, false)),
        2 => ("no body", block(0, &whole, 0, true)),
        3 => ("complete", block(0, &whole, END_STREAM, true)),
        4 => {
            let trailers = block(0, &fields, END_STREAM, true);
            ("as trailers", [block(0, &head, 0, true), trailers].concat())
        }
        5 => {
            let reset = frame(RESET, 0, 0, &[0, 0, 0, 8]);
            ("reset", [block(0, &whole, 0, true), reset].concat())
        }
        6 => {
            let data = frame(DATA, 0, 0, &vec![b' '; data_size]).repeat(count % 64);
            ("data", [block(0, &whole, 0, true), message, data].concat())
        }
        _ => {
            // Each byte of data keeps the buffer that it has arrived in.
            let filler = frame(UNKNOWN, 0, 0, &vec![0; data_size]);
            let data = [frame(DATA, 0, 0, b" "), filler].concat().repeat(count / 4);
            ("sparse data", [block(0, &head, 0, true), data].concat())
        }
    };

    let streams_max = *[1, 200, 200, 100_000].choose(rng).unwrap();
    let streams = match ending {
        "no end" => 1,
        _ => size(rng, streams_max).min(WIRE_SIZE_MAX / stream.len() + 1),
    };
    let window = *[None, Some(0), Some(1)].choose(rng).unwrap();
    let all = (0..streams).map(|n| numbered(&stream, u32::try_from(2 * n + 1).unwrap()));
    (
        format!("HTTP/2 {shown}, {named}, {ending}, {streams} streams, window {window:?}"),
        connection(window, all),
    )
}

fn fields(rng: &mut StdRng) -> (String, Vec<u8>) {
    let count_max = *[1000, 17_000].choose(rng).unwrap();
    let count = size(rng, count_max);
    match rng.random_range(0..7) {
        0 => (format!("{count} static references"), vec![0x90; count]),
        1 => {
            let field = |n| [&[0][..], &string(format!("x{n}").as_bytes()), &[0]].concat();
            (
                format!("{count} names"),
                (0..count).flat_map(field).collect(),
            )
        }
        2 => {
            let length = size(rng, 4000);
            let count = count.min(1_000_000 / (length + 50));
            // An `impersonate-group`, which the API server copies.
            let name = string(b"impersonate-group");
            let entry = [&[0x40][..], &name, &string(&vec![b'a'; length])].concat();
            (
                format!("{count} references to {length} bytes"),
                [entry, vec![0xbe; count]].concat(),
            )
        }
        3 => {
            let (name, value) = long_header(rng);
            let field = [vec![0], string(name.as_bytes()), string(value.as_bytes())];
            (format!("{} bytes of {name}", value.len()), field.concat())
        }
        4 => {
            let length = size(rng, 600_000);
            (format!("{length} bytes of Huffman code"), huffman(length))
        }
        _ => ("no more fields".to_owned(), Vec::new()),
    }
}

/// Complete requests, each of which leaves a short `:path` in the dynamic table.
fn table(rng: &mut StdRng, path: &str) -> (String, Vec<u8>) {
    let length = size(rng, 900_000);
    let filler = if rng.random() {
        huffman(length / 2)
    } else {
        [vec![0], string(b"x"), string(&vec![b'a'; length])].concat()
    };

    // The long field comes first, so that `:path` is decoded from its buffer. h2 resets such a
    // request, but keeps its table.
    let entry = [&[0x44][..], &string(path.as_bytes())].concat();
    let fields = [&b"\x82\x87"[..], &filler, &entry].concat();
    let requests = (0..100).map(|n| block(2 * n + 1, &fields, END_STREAM, true));
    (
        format!("HTTP/2 table entries after {length} bytes"),
        connection(None, requests),
    )
}

/// `window` is that of each response.
fn connection(window: Option<u32>, streams: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let setting = |size: u32| [&INITIAL_WINDOW_SIZE[..], &size.to_be_bytes()].concat();
    let settings = window.map_or_else(Vec::new, setting);
    let mut bytes = [OPENING, &frame(SETTINGS, 0, 0, &settings)].concat();
    streams.for_each(|stream| bytes.extend(stream));
    bytes
}

fn head(target: &str) -> Vec<u8> {
    let is_grpc = target.starts_with("/etcdserverpb.") || target.starts_with("/grpc.");
    let kind = if is_grpc { "grpc" } else { "json" };
    [
        &b"\x83\x87\x01"[..],
        &string(HOST.as_bytes()),
        b"\x04",
        &string(target.as_bytes()),
        b"\x0f\x10",
        &string(format!("application/{kind}").as_bytes()),
    ]
    .concat()
}

/// A field whose value has the shortest code, that of `0`, eight times in every five bytes.
fn huffman(length: usize) -> Vec<u8> {
    let mut value = string(&vec![0; length / 5 * 5]);
    value[0] |= 0x80;
    [vec![0], string(b"x"), value].concat()
}

fn string(text: &[u8]) -> Vec<u8> {
    let mut bytes = vec![text.len().min(0x7f) as u8];
    if let Some(mut rest) = text.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        bytes.push(rest as u8);
    }
    bytes.extend_from_slice(text);
    bytes
}

fn block(stream: u32, fields: &[u8], flags: u8, is_complete: bool) -> Vec<u8> {
    let count = fields.len().div_ceil(FRAME_SIZE_MAX);
    let mut bytes = Vec::new();
    for (n, part) in fields.chunks(FRAME_SIZE_MAX).enumerate() {
        let (kind, mut flags) = if n == 0 {
            (HEADERS, flags)
        } else {
            (CONTINUATION, 0)
        };
        if is_complete && n + 1 == count {
            flags |= END_HEADERS;
        }
        bytes.extend(frame(kind, flags, stream, part));
    }
    bytes
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The same frames for another stream.
fn numbered(frames: &[u8], stream: u32) -> Vec<u8> {
    let mut frames = frames.to_vec();
    let mut at = 0;
    while let Some(head) = frames.get_mut(at..at + 9) {
        head[5..].copy_from_slice(&stream.to_be_bytes());
        at += 9 + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
    }
    frames
}
