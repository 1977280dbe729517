//! DNS messages (RFC 1035), as far as an authoritative server and a forwarder need them.
//!
//! Answers of other servers are passed on as they are. So only queries are parsed completely.

mod foreign;

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;

pub(crate) use foreign::UpstreamAnswer;

pub(crate) const A: u16 = 1;
pub(crate) const CNAME: u16 = 5;
pub(crate) const SOA: u16 = 6;
pub(crate) const PTR: u16 = 12;
pub(crate) const TXT: u16 = 16;
pub(crate) const AAAA: u16 = 28;
pub(crate) const SRV: u16 = 33;
const OPT: u16 = 41;
pub(crate) const ANY: u16 = 255;
const INTERNET: u16 = 1;

const HEADER_SIZE: usize = 12;
/// Marks two bytes as the offset of an earlier name.
const POINTER: u16 = 0xc000;
/// Largest answer over UDP, if the client does not name another size.
pub(crate) const DATAGRAM_SIZE_DEFAULT: usize = 512;
/// Larger datagrams are likely to be fragmented.
const DATAGRAM_SIZE_MAX: u16 = 1232;

/// A domain name in lower case, without the final dot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Name(String);

impl Name {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.trim_end_matches('.').to_ascii_lowercase())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for label in self.0.split('.').filter(|label| !label.is_empty()) {
            let label = &label.as_bytes()[..label.len().min(63)];
            out.push(u8::try_from(label.len()).expect("invariant: labels have at most 63 bytes"));
            out.extend(label);
        }
        out.push(0);
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    Success = 0,
    Malformed = 1,
    Failure = 2,
    NoSuchName = 3,
    NotImplemented = 4,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query {
    pub id: u16,
    pub name: Name,
    pub kind: u16,
    /// The question is kept as the client wrote it, since some clients check the case of letters.
    question: Vec<u8>,
    /// Largest datagram that the client accepts, if it says so.
    datagram_size: Option<u16>,
    is_recursive: bool,
}

impl Query {
    /// # Errors
    /// The code to answer with. Without a header, there is none.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Option<Code>> {
        if bytes.len() < HEADER_SIZE {
            return Err(None);
        }

        let flags = number(bytes, 2).ok_or(None)?;
        if flags & 0x8000 != 0 {
            // Answering an answer could go on forever.
            return Err(None);
        }
        // Any opcode but QUERY.
        if flags & 0x7800 != 0 {
            return Err(Some(Code::NotImplemented));
        }
        Self::parse_question(bytes, flags).ok_or(Some(Code::Malformed))
    }

    fn parse_question(bytes: &[u8], flags: u16) -> Option<Self> {
        if number(bytes, 4)? != 1 {
            return None;
        }

        let mut at = HEADER_SIZE;
        let mut name = String::new();
        loop {
            let length = usize::from(*bytes.get(at)?);
            at += 1;
            match length {
                0 => break,
                // There is nothing yet that a compressed name could refer to.
                64.. => return None,
                _ => {}
            }

            let label = bytes.get(at..at + length)?;
            at += length;
            if !name.is_empty() {
                name.push('.');
            }
            // No name in the cluster has such characters, and others are forwarded as they are.
            let plain = |byte: &u8| {
                if byte.is_ascii_graphic() && *byte != b'.' {
                    char::from(*byte)
                } else {
                    '?'
                }
            };
            name.extend(label.iter().map(plain));
        }

        let kind = number(bytes, at)?;
        let end = at + 4;
        let question = bytes.get(HEADER_SIZE..end)?.to_vec();
        let extra = records(bytes)?
            .into_iter()
            .find(|record| record.kind == OPT);

        Some(Self {
            id: number(bytes, 0)?,
            name: Name::new(&name),
            kind,
            question,
            // EDNS keeps the size in the class field of its OPT record.
            datagram_size: extra.map(|record| record.class),
            is_recursive: flags & 0x0100 != 0,
        })
    }

    /// A query for something else, for the same client.
    pub(crate) fn about(&self, name: &Name) -> Vec<u8> {
        // The header: recursion desired, one question, no records.
        let mut bytes = [
            self.id.to_be_bytes(),
            [1, 0],
            [0, 1],
            [0, 0],
            [0, 0],
            [0, 0],
        ]
        .concat();
        name.encode(&mut bytes);
        bytes.extend([self.kind.to_be_bytes(), INTERNET.to_be_bytes()].concat());
        bytes
    }

    /// Largest answer that fits into a datagram.
    pub(crate) fn datagram_size(&self) -> usize {
        let size = self
            .datagram_size
            .map(|size| usize::from(size.min(DATAGRAM_SIZE_MAX)));
        size.unwrap_or(0).max(DATAGRAM_SIZE_DEFAULT)
    }

    /// The answer. If it is larger than `size_max`, it says that the client has to ask over TCP. It
    /// still has the records that fit, because some clients never do (busybox, musl before 1.2.4).
    pub(crate) fn answer(&self, code: Code, sections: &Sections, size_max: usize) -> Vec<u8> {
        // The OPT record of EDNS, only for a client that has sent one.
        let extension = [
            [0, 0],
            OPT.to_be_bytes(),
            DATAGRAM_SIZE_MAX.to_be_bytes(),
            [0; 2],
            [0; 2],
            [0; 2],
        ]
        .concat();
        // Its name, the root, has only one byte.
        let extension = if self.datagram_size.is_some() {
            &extension[1..]
        } else {
            &[]
        };

        let mut out = [&[0; HEADER_SIZE][..], &self.question].concat();
        let mut offsets = HashMap::from([(&self.name, HEADER_SIZE)]);
        let mut counts = [0, 0, u16::from(!extension.is_empty())];
        let mut is_truncated = false;
        let Sections {
            answers,
            authority,
            additional,
        } = sections;
        'all: for (records, count) in [answers, authority, additional]
            .into_iter()
            .zip(&mut counts)
        {
            for record in records {
                let size = out.len();
                record.encode(&mut offsets, &mut out);
                if out.len() + extension.len() > size_max {
                    out.truncate(size);
                    is_truncated = true;
                    break 'all;
                }
                *count += 1;
            }
        }
        out.extend(extension);

        // The header comes last, because it has the counts.
        let header = [self.id, self.answer_flags(code, is_truncated), 1]
            .into_iter()
            .chain(counts);
        out[..HEADER_SIZE].copy_from_slice(&header.flat_map(u16::to_be_bytes).collect::<Vec<_>>());
        out
    }

    fn answer_flags(&self, code: Code, is_truncated: bool) -> u16 {
        const ANSWER: u16 = 0x8000;
        const AUTHORITATIVE: u16 = 0x0400;
        const TRUNCATED: u16 = 0x0200;
        const RECURSION: u16 = 0x0100;
        const OFFERS_RECURSION: u16 = 0x0080;
        let truncated = if is_truncated { TRUNCATED } else { 0 };
        let recursion = if self.is_recursive { RECURSION } else { 0 };
        ANSWER | AUTHORITATIVE | OFFERS_RECURSION | truncated | recursion | code as u16
    }
}

/// The answer to a query that cannot be parsed.
pub(crate) fn refusal(query: &[u8], code: Code) -> Vec<u8> {
    let mut out = vec![0; HEADER_SIZE];
    out[..2].copy_from_slice(&query[..2]);
    out[2] = 0x80;
    out[3] = code as u8;
    out
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sections {
    pub answers: Vec<Record>,
    pub authority: Vec<Record>,
    pub additional: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub name: Name,
    pub ttl_s: u32,
    pub data: Data,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Data {
    Address(IpAddr),
    Alias(Name),
    Pointer(Name),
    Text(String),
    Service {
        weight: u16,
        port: u16,
        target: Name,
    },
    /// Who to ask about the zone, and how long missing names may be remembered.
    Authority {
        server: Name,
        contact: Name,
        negative_ttl_s: u32,
    },
}

impl Data {
    pub(crate) fn kind(&self) -> u16 {
        match self {
            Self::Address(IpAddr::V4(_)) => A,
            Self::Address(IpAddr::V6(_)) => AAAA,
            Self::Alias(_) => CNAME,
            Self::Pointer(_) => PTR,
            Self::Text(_) => TXT,
            Self::Service { .. } => SRV,
            Self::Authority { .. } => SOA,
        }
    }
}

impl Record {
    /// `offsets` says where names already are in `out`.
    fn encode<'a>(&'a self, offsets: &mut HashMap<&'a Name, usize>, out: &mut Vec<u8>) {
        let earlier = offsets
            .get(&self.name)
            .and_then(|offset| u16::try_from(*offset).ok());
        // A pointer has only 14 bits for the offset.
        match earlier.filter(|offset| offset & POINTER == 0) {
            Some(offset) => out.extend((POINTER | offset).to_be_bytes()),
            None => self.name.encode(out),
        }
        out.extend([self.data.kind().to_be_bytes(), INTERNET.to_be_bytes()].concat());
        out.extend(self.ttl_s.to_be_bytes());

        // A placeholder for the length of the data.
        let start = out.len();
        out.extend([0; 2]);

        match &self.data {
            Data::Address(IpAddr::V4(address)) => out.extend(address.octets()),
            Data::Address(IpAddr::V6(address)) => out.extend(address.octets()),
            Data::Alias(name) | Data::Pointer(name) => {
                offsets.entry(name).or_insert(out.len());
                name.encode(out);
            }
            Data::Text(text) => {
                let text = &text.as_bytes()[..text.len().min(255)];
                out.push(
                    u8::try_from(text.len()).expect("invariant: texts have at most 255 bytes"),
                );
                out.extend(text);
            }
            Data::Service {
                weight,
                port,
                target,
            } => {
                out.extend([[0, 0], weight.to_be_bytes(), port.to_be_bytes()].concat());
                offsets.entry(target).or_insert(out.len());
                target.encode(out);
            }
            Data::Authority {
                server,
                contact,
                negative_ttl_s,
            } => {
                server.encode(out);
                contact.encode(out);
                // Serial number and intervals for secondary servers, which there are none of.
                let numbers = [1, 7200, 1800, 86_400, *negative_ttl_s];
                out.extend(numbers.into_iter().flat_map(u32::to_be_bytes));
            }
        }

        let length =
            u16::try_from(out.len() - start - 2).expect("invariant: names and texts are short");
        out[start..start + 2].copy_from_slice(&length.to_be_bytes());
    }
}

/// Where a record is in a message.
#[derive(Debug, Clone)]
pub(crate) struct Located {
    pub kind: u16,
    pub class: u16,
    /// Offset of the remaining lifetime. An `OPT` record has flags there.
    ttl_at: usize,
    data: Range<usize>,
}

/// All records of a message, or `None` if it is malformed.
fn records(bytes: &[u8]) -> Option<Vec<Located>> {
    let mut at = HEADER_SIZE;
    for _ in 0..number(bytes, 4)? {
        at = skip_name(bytes, at)? + 4;
    }

    // ANCOUNT, NSCOUNT and ARCOUNT.
    let count = [6, 8, 10]
        .into_iter()
        .map(|field| number(bytes, field).map(usize::from))
        .sum::<Option<usize>>()?;
    let mut out = Vec::new();
    for _ in 0..count {
        let name_end = skip_name(bytes, at)?;
        // Type, class, TTL and length take ten bytes.
        let start = name_end + 10;
        let end = start + usize::from(number(bytes, name_end + 8)?);
        bytes.get(start..end)?;
        let kind = number(bytes, name_end)?;
        let class = number(bytes, name_end + 2)?;
        out.push(Located {
            kind,
            class,
            ttl_at: name_end + 4,
            data: start..end,
        });
        at = end;
    }
    Some(out)
}

fn skip_name(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match usize::from(*bytes.get(at)?) {
            0 => return Some(at + 1),
            // The rest of the name is elsewhere.
            0xc0.. => return Some(at + 2),
            length => at += 1 + length,
        }
    }
}

fn number(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

#[cfg(test)]
mod tests;
