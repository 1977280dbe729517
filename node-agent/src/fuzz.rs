//! The fuzz targets of this crate, which `tests/fuzz` runs.

#![allow(clippy::disallowed_methods, reason = "a layer is unpacked on disk")]

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::BytesMut;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Uri};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kontiki_http_client::url::Url;
use kontiki_rules::ingress::BasicAuth;
use tar::{EntryType, Header};
use tokio_util::codec::Decoder;

use crate::image::layer::unpack;
use crate::image::reference::Reference;
use crate::image::registry::challenge::Challenge;
use crate::io::removal::remove_tree;
use crate::kubelet_api::streaming::spdy::Codec;
use crate::network::dns::message::{self, Code, Query, Sections, UpstreamAnswer};
use crate::network::ingress::passwords::{Hash, UserLists};
use crate::network::ingress::path;
use crate::network::ingress::request_lines::{self, Scanner};
use crate::runtime::container::user;

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const DNS: Target = (dns, || {
    let question = b"\x01a\x04test\0\0\x01\0\x01";
    let extended = b"\0\0\x29\x10\0\0\0\0\0\0\0";
    let address = b"\xc0\x0c\0\x01\0\x01\0\0\0\x1e\0\x04\x0a\0\0\x01";
    vec![
        [&b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01"[..], question, extended].concat(),
        [
            &b"\0\x07\x81\x80\0\x01\0\x01\0\0\0\0"[..],
            question,
            address,
        ]
        .concat(),
    ]
});
pub const SPDY: Target = (spdy, || {
    // One header, in an uncompressed block of a zlib stream.
    let headers = b"\x78\x01\0\x0e\0\xf1\xff\0\0\0\x01\0\0\0\x01k\0\0\0\x01v";
    let open = b"\x80\x03\0\x01\0\0\0\x1f\0\0\0\x01\0\0\0\0\0\0";
    let data = b"\0\0\0\x01\x01\0\0\x02hi";
    let ping = b"\x80\x03\0\x06\0\0\0\x04\0\0\0\x01";
    vec![[&open[..], headers, data, ping].concat()]
});
pub const LAYER: Target = (layer, || {
    let entries = [
        (EntryType::Directory, "d", None),
        (EntryType::Symlink, "s", Some("d")),
        (EntryType::Regular, "s/f", None),
        (EntryType::Link, "h", Some("d/f")),
    ];

    let mut archive = tar::Builder::new(Vec::new());
    for (kind, path, target) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_size(0);
        header.set_mtime(0);
        header.set_uid(rustix::process::getuid().as_raw().into());
        header.set_gid(rustix::process::getgid().as_raw().into());
        let appended = match target {
            Some(target) => archive.append_link(&mut header, path, target),
            None => archive.append_data(&mut header, path, &[][..]),
        };
        appended.expect("memory accepts writes");
    }
    vec![archive.into_inner().expect("memory accepts writes")]
});
pub const REFERENCE: Target = (reference, || {
    let pinned = format!(
        "index.docker.io/a--b/c__d.e:v1.2@sha256:{}",
        "0f".repeat(32)
    );
    texts(&[
        "debian",
        "localhost/app:_1",
        "[::1]:5000/team/app",
        "127.0.0.1:5000/app",
        &pinned,
    ])
});
pub const CHALLENGE: Target = (challenge, || {
    texts(&[
        r#"Bearer realm="https://a.test/token?b",service=a.test, scope="repository:a\"b:pull c""#,
        "Basic realm=a",
    ])
});
pub const PROBE_URL: Target = (probe_url, || {
    texts(&[
        "/a/b?c\n../x/./y z?d[]=%zz#top",
        "a%2Fb (ü)\nHTTPS://user@[::1]:9/a/..",
        "//h/100%\n//other\n?page=2\n#",
    ])
});
pub const PASSWD: Target = (passwd, || {
    let files = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/var/www:\n\0root:x:0:\nweb:x:34:\nlogs:x:40:root,web\n";
    ["", "web", "33:40", "web:logs", "0:1"]
        .map(|spec| format!("{spec}\0{files}").into())
        .into()
});
pub const HTPASSWD: Target = (htpasswd, || {
    let hashes = [
        "{PLAIN}sesame:a comment",
        "{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=",
        "{SSHA}IdfzURG1vYyQ1FyGVPK2qgo4BTpzYWx0",
        "$apr1$abcdefgh$GQVaHFsauSKl0cgw4bVFJ/",
        "$1$abcdefgh$5XhrJpGu.bBXAZh4lT8oY/",
        "$5$rounds=1000$abc$jX8XTqyQhvSfDomOuUN2Co5aLqzPh6MYHxEjQL6zvlA",
        "$6$x$TEsoY0mMi3T/SpBS1OshUmYKSRvNU4PxisenG2n92X9d3PVL7sD6emWwiDo9KSX/Tls51AWnxokMo/KqMRD.40",
        "$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW",
    ];
    hashes
        .map(|hash| format!("ann:sesame\n\u{feff}# users\r\nann:{hash}\nbob:").into())
        .into()
});
pub const REQUEST: Target = (request, || {
    texts(&[
        "POST /a/../%62//<ü>/.?\"q\" HTTP/1.1\r\nContent-Length: 3\r\n\r\n<a>GET /` HTTP/1.1\r\nUpgrade: h2c\r\n\r\n",
        "PUT /%2e/a%2F.. HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n<>\r\n0\r\nA: b\r\n\r\nCONNECT a:1 HTTP/1.1\r\n",
    ])
});

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The input as a client's query, and as an upstream server's answer to the query that it repeats.
fn dns(data: &[u8]) -> bool {
    let parsed = Query::parse(data);
    match &parsed {
        Ok(query) => {
            let answer = query.answer(Code::Success, &Sections::default(), query.datagram_size());
            assert!(
                UpstreamAnswer::parse(answer, data).is_some(),
                "an answer repeats its question"
            );
            let _ = query.about(&query.name);
        }
        Err(Some(code)) => drop(message::refusal(data, *code)),
        Err(None) => {}
    }

    let foreign = UpstreamAnswer::parse(data.to_vec(), data);
    if let Some(answer) = &foreign {
        let _ = (
            answer.code(),
            answer.ttl_s(),
            answer.aged(1, 1),
            answer.addresses().count(),
        );
    }
    parsed.is_ok() || foreign.is_some()
}

fn spdy(data: &[u8]) -> bool {
    let mut codec = Codec::default();
    let mut buffer = BytesMut::new();
    // In pieces, as a socket delivers them.
    for piece in data.chunks(7) {
        buffer.extend_from_slice(piece);
        loop {
            match codec.decode(&mut buffer) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return false,
            }
        }
    }
    buffer.is_empty()
}

/// The input as an archive, after mending the checksums of its headers, which a fuzzer cannot
/// guess.
fn layer(data: &[u8]) -> bool {
    let mut archive = data.to_vec();
    let (blocks, _) = archive.as_chunks_mut::<512>();
    for block in blocks
        .iter_mut()
        .filter(|block| block[257..].starts_with(b"ustar"))
    {
        let mut header = Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }

    let parent = tempfile::tempdir().expect("a temporary directory can be made");
    let target = parent.path().join("layer");
    std::fs::create_dir(&target).expect("the temporary directory is writable");

    let unpacked = unpack(&archive[..], &target);
    remove_tree(&target).expect("whatever is unpacked can be removed");
    std::fs::remove_dir(parent.path()).expect("nothing is written beside the layer");
    unpacked.is_ok()
}

fn reference(data: &[u8]) -> bool {
    let Ok(reference) = Reference::parse(&String::from_utf8_lossy(data)) else {
        return false;
    };
    assert_eq!(
        Reference::parse(&reference.to_string()).as_ref(),
        Ok(&reference),
        "what is printed parses to the same"
    );

    let path = format!(
        "/v2/{}/manifests/{}",
        reference.repository,
        reference.version()
    );
    let url = Uri::try_from(format!("https://{}{path}", reference.host()))
        .expect("a reference fits into a URL");
    assert_eq!(
        url.authority().map(|host| host.as_str()),
        Some(reference.host()),
        "no part changes the host"
    );
    assert_eq!(url.path(), path, "no part ends the path");
    true
}

/// The input as the `WWW-Authenticate` header of a registry.
fn challenge(data: &[u8]) -> bool {
    let asked = Uri::from_static("https://a.test/v2/team/app/manifests/latest");
    Challenge::parse(&String::from_utf8_lossy(data), &asked).is_some()
}

/// The first line as the path of a probe, and each other line as the `Location` of a redirect.
fn probe_url(data: &[u8]) -> bool {
    let mut lines = data.split(|byte| *byte == b'\n');
    let first = Url::new(
        "HTTP",
        "::1",
        80,
        &String::from_utf8_lossy(lines.next().unwrap_or_default()),
    );
    check_request_target(&first);

    let last = lines.try_fold(first, |url, location| {
        let (next, _) = url.join(location).ok()?;
        check_request_target(&next);

        let printed = url.join(next.to_string().as_bytes());
        assert_eq!(
            printed,
            Ok((next.clone(), true)),
            "what is printed parses to the same URL"
        );
        Some(next)
    });
    last.is_some()
}

fn check_request_target(url: &Url) {
    let target = url.path_and_query();

    // hyper refuses longer ones, which fails the probe.
    if target.len() < usize::from(u16::MAX) {
        let sent = Uri::try_from(&target).expect("hyper accepts the path and the query");
        assert_eq!(sent.to_string(), target, "hyper sends them as they are");
    }
}

/// The input as an image's `USER`, `etc/passwd` and `etc/group`, separated by null bytes.
fn passwd(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let mut parts = text.splitn(3, '\0');
    let [spec, passwd, group] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let Ok(user) = user::resolve(passwd, group, spec) else {
        return false;
    };

    // `runAsUser` is looked up in the same way, and the image must not reinterpret it.
    let (uid, gid) = spec.split_once(':').unwrap_or((spec, ""));
    assert!(
        uid.parse().ok().is_none_or(|uid: u32| uid == user.uid),
        "no file changes a numeric user"
    );
    assert!(
        gid.parse().ok().is_none_or(|gid: u32| gid == user.gid),
        "no file changes a numeric group"
    );

    assert!(
        user.groups.is_sorted_by(|a, b| a < b) && !user.groups.contains(&user.gid),
        "no group is repeated"
    );
    true
}

/// The first line as `user:password`, and the rest as an htpasswd file.
fn htpasswd(data: &[u8]) -> bool {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let [credentials, file] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let claimed = claim(file, credentials);

    let windows_file = Vec::from_iter(file.split(|byte| *byte == b'\n')).join(&b"\r\n"[..]);
    assert_eq!(
        claim(&windows_file, credentials),
        claimed,
        "line ends do not matter"
    );

    let Some((hash, password)) = claimed else {
        return false;
    };
    // The schemes that start with `$` are slow by design.
    if !file.contains(&b'$') {
        let longer = [&password[..], b"x"].concat();
        assert!(
            !(hash.verify(&password) && hash.verify(&longer)),
            "a hash accepts one password"
        );
    }
    true
}

fn claim(file: &[u8], credentials: &[u8]) -> Option<(Hash, Vec<u8>)> {
    let data = [("auth".to_owned(), ByteString(file.to_vec()))];
    let lists = UserLists::new(&Secret {
        data: Some(data.into()),
        ..Secret::default()
    });
    let auth = BasicAuth {
        secret: Default::default(),
        is_map: false,
        challenge: HeaderValue::from_static("Basic"),
    };

    let header =
        HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(credentials))).ok()?;
    lists
        .users(&auth)?
        .claim(&HeaderMap::from_iter([(AUTHORIZATION, header)]))
}

/// The input as what a client sends to an Ingress. Accepted means that the first request has a
/// valid path.
fn request(data: &[u8]) -> bool {
    let escape_reads = |size: usize| {
        let mut scanner = Scanner::default();
        data.chunks(size)
            .flat_map(|read| request_lines::escape(read, &scanner.scan(read)))
            .collect::<Vec<_>>()
    };
    let escaped = escape_reads(data.len().max(1));
    assert!(
        [1, 7]
            .map(escape_reads)
            .iter()
            .all(|other| *other == escaped),
        "the size of reads does not matter"
    );

    let target = escaped
        .split(|byte| *byte == b' ')
        .nth(1)
        .and_then(|target| Uri::try_from(target).ok());
    let Some(normal) = target.and_then(|target| path::normalise(target.path()).ok()) else {
        return false;
    };
    let forwarded = path::escape(&normal);
    assert_eq!(
        path::normalise(&forwarded),
        Ok(normal),
        "a backend sees the path that the rules saw"
    );
    true
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    for (run, seeds) in [
        DNS, SPDY, LAYER, REFERENCE, CHALLENGE, PROBE_URL, PASSWD, HTPASSWD, REQUEST,
    ] {
        for seed in seeds() {
            assert!(run(&seed), "{}", seed.escape_ascii());
            (0..seed.len())
                .step_by(1 + seed.len() / 200)
                .for_each(|length| _ = run(&seed[..length]));
        }
    }
}
