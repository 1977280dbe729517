use proptest::prelude::*;

use super::*;

fn query(name: &str, kind: u16, more: &[u8]) -> Vec<u8> {
    let mut bytes = vec![7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(!more.is_empty())];
    Name(name.to_owned()).encode(&mut bytes);
    bytes.extend([kind.to_be_bytes(), INTERNET.to_be_bytes()].concat());
    bytes.extend(more);
    bytes
}

/// Accepts datagrams of 4096 bytes.
const EXTENDED: [u8; 11] = [0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0];

fn addresses(count: u8) -> Sections {
    let record = |last| Record {
        name: Name::new("a.b"),
        ttl_s: 30,
        data: Data::Address([10, 0, 0, last].into()),
    };
    Sections {
        answers: (0..count).map(record).collect(),
        ..Sections::default()
    }
}

#[test]
fn an_answer_repeats_the_question() {
    let bytes = query("A.b", A, &[]);
    let parsed = Query::parse(&bytes).unwrap();
    assert_eq!(
        (parsed.name.as_str(), parsed.kind, parsed.datagram_size()),
        ("a.b", A, 512)
    );

    let answer = parsed.answer(Code::Success, &addresses(2), 512);
    assert_eq!(answer[12..bytes.len()], bytes[12..]);
    let read = UpstreamAnswer::parse(answer, &bytes).unwrap();
    let found: Vec<_> = read.addresses().collect();
    assert_eq!(
        found,
        [([10, 0, 0, 0].into(), 30), ([10, 0, 0, 1].into(), 30)]
    );
    assert_eq!(
        UpstreamAnswer::parse(read.aged(1, 0), &bytes).map(|_| ()),
        None,
        "the id differs"
    );
}

#[test]
fn long_answers_need_another_transport_or_a_larger_datagram() {
    let bytes = query("a.b", A, &[]);
    let plain = Query::parse(&bytes).unwrap();
    let answer = UpstreamAnswer::parse(
        plain.answer(Code::Success, &addresses(60), plain.datagram_size()),
        &bytes,
    )
    .unwrap();

    // After 21 bytes of header and question, each address takes 16.
    assert_eq!(
        (
            answer.is_truncated(),
            answer.addresses().count(),
            answer.bytes.len()
        ),
        (true, 30, 501)
    );

    let bytes = query("a.b", A, &EXTENDED);
    let extended = Query::parse(&bytes).unwrap();
    assert_eq!(extended.datagram_size(), 1232);

    let answer =
        UpstreamAnswer::parse(extended.answer(Code::Success, &addresses(60), 1232), &bytes)
            .unwrap();
    assert!(!answer.is_truncated() && answer.addresses().count() == 60);

    let answer =
        UpstreamAnswer::parse(extended.answer(Code::Success, &addresses(99), 1232), &bytes)
            .unwrap();
    assert_eq!(
        (
            answer.is_truncated(),
            answer.addresses().count(),
            answer.bytes.len()
        ),
        (true, 75, 1232)
    );
}

#[test]
fn the_target_of_an_alias_is_written_once() {
    let bytes = query("q", A, &[]);
    let mut sections = addresses(2);
    sections.answers.insert(
        0,
        Record {
            name: Name::new("q"),
            ttl_s: 30,
            data: Data::Alias(Name::new("a.b")),
        },
    );
    let answer = Query::parse(&bytes)
        .unwrap()
        .answer(Code::Success, &sections, 512);
    let target = bytes.len() + 12;

    assert_eq!(
        answer[target..target + 7],
        [1, b'a', 1, b'b', 0, 0xc0, target as u8]
    );
    assert_eq!(
        UpstreamAnswer::parse(answer, &bytes)
            .unwrap()
            .addresses()
            .count(),
        2
    );
}

#[test]
fn lifetimes_pass() {
    let bytes = query("a.b", A, &EXTENDED);
    let answer = Query::parse(&bytes)
        .unwrap()
        .answer(Code::Success, &addresses(1), 512);
    let mut cache = super::super::cache::Cache::default();
    let at = std::time::Duration::from_secs;
    cache.insert(
        &bytes,
        UpstreamAnswer::parse(answer, &bytes).unwrap(),
        at(100),
    );
    let mut again = bytes.clone();
    again[0] = 9;
    let cached = UpstreamAnswer::parse(cache.get(&again, at(110)).unwrap(), &again).unwrap();

    assert_eq!(cached.ttl_s(), Some(20));
    assert_eq!(cache.get(&again, at(130)), None);
    assert_eq!(cache.get(&query("a.c", A, &EXTENDED), at(110)), None);
}

#[test]
fn malformed_queries_are_refused() {
    let mut answer = query("a.b", A, &[]);
    answer[2] |= 0x80;
    assert_eq!(Query::parse(&answer), Err(None));
    let mut update = query("a.b", A, &[]);
    update[2] |= 5 << 3;
    assert_eq!(Query::parse(&update), Err(Some(Code::NotImplemented)));
    let bytes = query("a.b", A, &[]);
    assert_eq!(Query::parse(&bytes[..14]), Err(Some(Code::Malformed)));
    assert_eq!(refusal(&bytes, Code::Malformed)[..4], [7, 7, 0x80, 1]);
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80), own in any::<bool>()) {
        let mut bytes = bytes;
        if own {
            let mut query = query("a.b", A, &[]);
            query.extend(&bytes);
            (query[7], query[2]) = (1, 0x80);
            bytes = query;
        }
        let _ = Query::parse(&bytes);
        if let Some(answer) = UpstreamAnswer::parse(bytes, &query("a.b", A, &[])) {
            let _ = (answer.aged(1, 1), answer.ttl_s(), answer.addresses().count());
        }
    }
}

#[test]
fn glue_records_are_no_addresses_of_the_name() {
    let bytes = query("a.b", A, &[]);
    let mut sections = addresses(1);
    sections.additional.push(Record {
        name: Name::new("ns.b"),
        ttl_s: 30,
        data: Data::Address([192, 0, 2, 53].into()),
    });

    let parsed = Query::parse(&bytes).unwrap();
    let answer = parsed.answer(Code::Success, &sections, 512);
    let answer = UpstreamAnswer::parse(answer, &bytes).unwrap();

    let found: Vec<_> = answer.addresses().collect();
    assert_eq!(found, [(IpAddr::from([10, 0, 0, 0]), 30)]);
}
