//! Clients get from the Ingress proxy what they get from nginx, however a pod frames its response.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use serde_json::json;

use super::Debian;
use crate::kubernetes::like_a_kubelet::start_node;
use crate::support::dev::TIMEOUT;
use crate::support::machines::Network;
use crate::support::{text, wait_for};

const BODY: &str = "the whole body";
const NGINX_PORT: u16 = 8080;

/// Headers of a response, and whether RFC 9112 lets a server send them.
type Headers = (&'static str, Validity);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Validity {
    Valid,
    Odd,
}
use Validity::{Odd, Valid};

const STARTS: [Headers; 6] = [
    ("HTTP/1.1 200 OK\n", Valid),
    ("HTTP/1.0 200 OK\n", Valid),
    ("HTTP/1.1 404 \n", Valid),
    ("HTTP/1.1 204 No Content\n", Valid),
    ("HTTP/1.1 304 Not Modified\n", Valid),
    (
        "HTTP/1.1 200 OK\nConnection: content-length, transfer-encoding\n",
        Odd,
    ),
];
const LENGTHS: [Headers; 10] = [
    ("", Valid),
    ("Content-Length: 14\n", Valid),
    ("Content-Length: 014\n", Valid),
    ("Content-Length: 3\n", Odd),
    ("Content-Length: 99\n", Odd),
    ("Content-Length: 14\nContent-Length: 14\n", Odd),
    ("Content-Length: 14, 14\n", Odd),
    ("Content-Length: 3\nContent-Length: 14\n", Odd),
    ("Content-Length: +14\n", Odd),
    ("Content-Length: many\n", Odd),
];
const CODINGS: [Headers; 7] = [
    ("", Valid),
    ("Transfer-Encoding: chunked\n", Valid),
    ("Transfer-Encoding: Chunked\n", Valid),
    ("Transfer-Encoding: identity\n", Odd),
    ("Transfer-Encoding: gzip, chunked\n", Odd),
    ("Transfer-Encoding: chunked, identity\n", Odd),
    (
        "Transfer-Encoding: chunked\nTransfer-Encoding: chunked\n",
        Odd,
    ),
];

#[derive(Clone, Debug)]
struct Response {
    head: String,
    is_chunked: bool,
    /// The pod closes its connection in the middle of the body.
    is_cut: bool,
    validity: Validity,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Delivered {
        status: u16,
        body: String,
    },
    /// The status is 502, or the client has seen that the transfer broke.
    Failed,
}

#[test]
fn generated_responses_arrive_as_through_nginx() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    let responses = responses();

    let listener = TcpListener::bind((node.link.gateway(), 0)).unwrap();
    let pod = listener.local_addr().unwrap();
    let served = responses.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            answer(stream, &served);
        }
    });

    node.kubectl("create service clusterip web --tcp 80");
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"name": "80", "port": pod.port()}], "endpoints": [{"addresses": [pod.ip()]}],
    });
    node.apply(&slice.to_string());
    node.kubectl("create ingress web --default-backend web:80");
    let debian = Debian::install(&node);
    debian.succeed(&format!(
        "echo 'events {{}} http {{ access_log off; server {{ listen {NGINX_PORT};
            location / {{ proxy_pass http://{pod}; proxy_http_version 1.1; proxy_buffering off; }} }} }}' >/proxy.conf"
    ));
    debian.spawn("nginx", "nginx -c /proxy.conf -g 'daemon off;'");

    let address = &node.address;
    let whole = Outcome::Delivered {
        status: 200,
        body: BODY.to_owned(),
    };
    for port in [80, NGINX_PORT] {
        let first = format!("http://{address}:{port}/0");
        wait_for("a proxy to serve", TIMEOUT, || {
            (get("--http1.1", &first) == whole).then_some(())
        });
    }

    let mut differences = Vec::new();
    for (index, response) in responses.iter().enumerate() {
        let nginx = get(
            "--http1.1",
            &format!("http://{address}:{NGINX_PORT}/{index}"),
        );
        for (version, scheme) in [("--http1.1", "http"), ("--http2", "https")] {
            let ours = get(version, &format!("{scheme}://{address}/{index}"));
            if ours != nginx && !response.allows(&ours) {
                differences.push(format!(
                    "{response:?} {version}: {ours:?}, nginx: {nginx:?}"
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn responses() -> Vec<Response> {
    let mut responses = Vec::new();
    for start in STARTS {
        for length in LENGTHS {
            for coding in CODINGS {
                responses.extend(
                    [false, true].map(|is_cut| Response::new(start, length, coding, is_cut)),
                );
            }
        }
    }
    responses
}

impl Response {
    fn new(start: Headers, length: Headers, coding: Headers, is_cut: bool) -> Self {
        let parts = [start, length, coding];
        let has_length = !length.0.is_empty();
        let has_coding = !coding.0.is_empty();
        let is_forbidden = (has_coding && (has_length || start.0.starts_with("HTTP/1.0")))
            || (start.0.contains("204") && (has_length || has_coding));
        let is_odd = is_forbidden || parts.iter().any(|(_, validity)| *validity == Odd);

        Self {
            head: String::from_iter(parts.map(|(text, _)| text)),
            is_chunked: coding.0.to_lowercase().contains("chunked"),
            is_cut,
            validity: if is_odd { Odd } else { Valid },
        }
    }

    fn has_body(&self) -> bool {
        !self.head.contains(" 204 ") && !self.head.contains(" 304 ")
    }

    fn bytes(&self) -> String {
        let body = match (self.is_chunked, self.is_cut) {
            _ if !self.has_body() => String::new(),
            (true, false) => format!("4\n{}\na\n{}\n0\n\n", &BODY[..4], &BODY[4..]),
            (true, true) => format!("4\n{}\n", &BODY[..4]),
            (false, false) => BODY.to_owned(),
            (false, true) => BODY[..4].to_owned(),
        };
        format!("{}\n{body}", self.head).replace('\n', "\r\n")
    }

    /// Where nginx does something else with an odd response, the proxy may refuse the response, or
    /// deliver exactly what the pod has meant.
    fn allows(&self, outcome: &Outcome) -> bool {
        match outcome {
            _ if self.validity == Valid => false,
            Outcome::Failed => true,
            Outcome::Delivered { body, .. } if self.has_body() => body == BODY,
            Outcome::Delivered { body, .. } => body.is_empty(),
        }
    }
}

/// The request's path is the index of the response.
fn answer(mut stream: TcpStream, responses: &[Response]) {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let index = request
        .first()
        .and_then(|line| line.split([' ', '/']).nth(2)?.parse::<usize>().ok());

    if let Some(index) = index {
        // The proxy may have refused the head already.
        let _ = stream.write_all(responses[index].bytes().as_bytes());
    }
}

fn get(version: &str, url: &str) -> Outcome {
    let output = Command::new("curl")
        .args(["--silent", "--insecure", "--noproxy", "*", version])
        .args(["--max-time", "20", "--write-out", "\n%{http_code}", url])
        .output()
        .unwrap();
    assert_ne!(output.status.code(), Some(28), "{url} hangs");

    let printed = text(&output.stdout);
    match printed.rsplit_once('\n') {
        Some((body, status)) if output.status.success() && status != "502" => Outcome::Delivered {
            status: status.parse().unwrap(),
            body: body.to_owned(),
        },
        _ => Outcome::Failed,
    }
}
