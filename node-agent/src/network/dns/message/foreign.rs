//! Answers of other servers, which are passed on with only their id and lifetimes changed.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{A, AAAA, HEADER_SIZE, Located, OPT, number, records, skip_name};

/// An answer of another server.
#[derive(Debug, Clone)]
pub(crate) struct UpstreamAnswer {
    pub bytes: Vec<u8>,
    records: Vec<Located>,
}

impl UpstreamAnswer {
    /// Checks that the answer belongs to the query, whose `id` and question it repeats.
    pub(crate) fn parse(bytes: Vec<u8>, query: &[u8]) -> Option<Self> {
        let end = skip_name(query, HEADER_SIZE)? + 4;
        let is_answer = number(&bytes, 2)? & 0x8000 != 0 && bytes[..2] == query[..2];
        let same = is_answer
            && bytes
                .get(HEADER_SIZE..end)?
                .eq_ignore_ascii_case(&query[HEADER_SIZE..end]);
        if !same {
            return None;
        }

        let records = records(&bytes)?;
        Some(Self { bytes, records })
    }

    pub(crate) fn code(&self) -> u8 {
        self.bytes[3] & 0x0f
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.bytes[2] & 0x02 != 0
    }

    /// The shortest lifetime of a record.
    pub(crate) fn ttl_s(&self) -> Option<u32> {
        self.lifetimes().map(|at| self.ttl_at(at)).min()
    }

    /// The same answer to the query `id`, after some time.
    pub(crate) fn aged(&self, id: u16, age_s: u32) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        bytes[..2].copy_from_slice(&id.to_be_bytes());
        for at in self.lifetimes() {
            bytes[at..at + 4].copy_from_slice(&self.ttl_at(at).saturating_sub(age_s).to_be_bytes());
        }
        bytes
    }

    /// The addresses in the answer section, with their lifetimes. Those in later sections belong
    /// to other names, such as name servers.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (IpAddr, u32)> {
        let answer_count = number(&self.bytes, 6).map_or(0, usize::from);
        self.records.iter().take(answer_count).filter_map(|record| {
            let data = &self.bytes[record.data.clone()];
            let address = match record.kind {
                A => IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(data).ok()?)),
                AAAA => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(data).ok()?)),
                _ => return None,
            };
            Some((address, self.ttl_at(record.ttl_at)))
        })
    }

    fn lifetimes(&self) -> impl Iterator<Item = usize> {
        self.records
            .iter()
            .filter(|record| record.kind != OPT)
            .map(|record| record.ttl_at)
    }

    fn ttl_at(&self, at: usize) -> u32 {
        u32::from_be_bytes(
            self.bytes[at..at + 4]
                .try_into()
                .expect("invariant: four bytes"),
        )
    }
}
