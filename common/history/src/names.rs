//! Translates between a history's keys and values and etcd's messages.
//!
//! What it cannot translate becomes a key, value or revision that no request has written, so that
//! the checker reports it.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::etcdserverpb::{self as pb, compare, request_op, response_op};
use kontiki_api::mvccpb;

use crate::{Event, Key, KeyValue, LeaseId, Previous, Response, Revision, Value};

const FOREIGN_KEY: Key = Key(u16::MAX);
const FOREIGN_VALUE: Value = Value(u64::MAX);
pub(crate) const NO_REVISION: Revision = -1;

#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// The directory of all keys, without its final slash.
    pub(crate) directory: Arc<str>,
    /// Spaces pad each value to this size.
    pub(crate) value_bytes: usize,
}

impl Names {
    pub(crate) fn new(directory: &str) -> Self {
        Self {
            directory: directory.into(),
            value_bytes: 0,
        }
    }

    fn text(&self, value: Value) -> Bytes {
        let mut text = value.0.to_string().into_bytes();
        text.resize(text.len().max(self.value_bytes), b' ');
        text.into()
    }

    /// Padded, so that the store sorts names as the checker sorts keys.
    pub(crate) fn name(&self, key: Key) -> Bytes {
        format!("{}/{:05}", self.directory, key.0).into()
    }

    pub(crate) fn get(&self, key: Key, serializable: bool) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.name(key),
            serializable,
            ..Default::default()
        }
    }

    pub(crate) fn list(&self, serializable: bool) -> pb::RangeRequest {
        // `0` follows `/` in ASCII, so this is the range of the prefix.
        let [key, range_end] = ['/', '0'].map(|last| format!("{}{last}", self.directory).into());
        pb::RangeRequest {
            key,
            range_end,
            serializable,
            ..Default::default()
        }
    }

    pub(crate) fn watch(&self, from: Revision) -> pb::WatchCreateRequest {
        let pb::RangeRequest { key, range_end, .. } = self.list(false);
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: from,
            ..Default::default()
        }
    }

    pub(crate) fn put(&self, key: Key, value: Value, lease: Option<LeaseId>) -> pb::PutRequest {
        pb::PutRequest {
            key: self.name(key),
            value: self.text(value),
            lease: lease.unwrap_or(0),
            ..Default::default()
        }
    }

    pub(crate) fn put_step(&self, key: Key, value: Value) -> pb::RequestOp {
        pb::RequestOp {
            request: Some(request_op::Request::RequestPut(self.put(key, value, None))),
        }
    }

    pub(crate) fn swap(&self, key: Key, mod_revision: Revision, value: Value) -> pb::TxnRequest {
        let unchanged = pb::Compare {
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Mod.into(),
            key: self.name(key),
            range_end: Bytes::new(),
            target_union: Some(compare::TargetUnion::ModRevision(mod_revision)),
        };
        let read = pb::RequestOp {
            request: Some(request_op::Request::RequestRange(self.get(key, false))),
        };
        pb::TxnRequest {
            compare: vec![unchanged],
            success: vec![self.put_step(key, value)],
            failure: vec![read],
        }
    }

    pub(crate) fn put_after_read(
        &self,
        key: Key,
        revision: Revision,
        value: Value,
    ) -> pb::TxnRequest {
        let past = pb::RangeRequest {
            revision,
            ..self.get(key, false)
        };
        let read = pb::RequestOp {
            request: Some(request_op::Request::RequestRange(past)),
        };
        pb::TxnRequest {
            success: vec![read, self.put_step(key, value)],
            ..Default::default()
        }
    }

    pub(crate) fn read(&self, range: pb::RangeResponse) -> Response {
        Response::Read {
            revision: revision(range.header),
            found: self.key_values(&range.kvs),
        }
    }

    pub(crate) fn transacted(&self, txn: pb::TxnResponse) -> Response {
        let revision = revision(txn.header);
        if txn.succeeded {
            return Response::Written { revision };
        }
        match txn.responses.as_slice() {
            [
                pb::ResponseOp {
                    response: Some(response_op::Response::ResponseRange(range)),
                },
            ] if range.kvs.len() <= 1 => Response::Conflict {
                revision,
                found: self.key_values(&range.kvs).pop(),
            },
            _ => Response::Conflict {
                revision: NO_REVISION,
                found: None,
            },
        }
    }

    pub(crate) fn event(&self, event: &mvccpb::Event) -> Event {
        let kv = self.key_value(event.kv.as_ref().unwrap_or(&mvccpb::KeyValue::default()));
        match mvccpb::event::EventType::try_from(event.r#type) {
            Ok(mvccpb::event::EventType::Put) => Event::Put(kv),
            Ok(mvccpb::event::EventType::Delete) => Event::Delete {
                key: kv.key,
                revision: kv.mod_revision,
            },
            Err(_) => Event::Put(KeyValue {
                value: FOREIGN_VALUE,
                ..kv
            }),
        }
    }

    /// `None` for the creation of a key, which rightly has no previous value.
    pub(crate) fn previous(&self, event: &mvccpb::Event) -> Option<Previous> {
        let found = event.prev_kv.as_ref().map(|kv| self.key_value(kv));
        match self.event(event) {
            Event::Put(KeyValue { version: 1, .. }) if found.is_none() => None,
            event => Some(Previous {
                key: event.key(),
                revision: event.revision(),
                found,
            }),
        }
    }

    pub(crate) fn key_values(&self, kvs: &[mvccpb::KeyValue]) -> Vec<KeyValue> {
        kvs.iter().map(|kv| self.key_value(kv)).collect()
    }

    fn key_value(&self, kv: &mvccpb::KeyValue) -> KeyValue {
        let key = kv
            .key
            .get(self.directory.len() + 1..)
            .and_then(number)
            .map(Key);
        let digits = kv.value.split(|byte| *byte == b' ').next();
        let value = digits.and_then(number).map(Value);
        KeyValue {
            key: key
                .filter(|key| self.name(*key) == kv.key)
                .unwrap_or(FOREIGN_KEY),
            value: value
                .filter(|value| self.text(*value) == kv.value)
                .unwrap_or(FOREIGN_VALUE),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: (kv.lease != 0).then_some(kv.lease),
        }
    }
}

pub(crate) fn revision(header: Option<pb::ResponseHeader>) -> Revision {
    header.map_or(NO_REVISION, |header| header.revision)
}

fn number<N: std::str::FromStr>(digits: &[u8]) -> Option<N> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_client_would_write_is_recognised() {
        let decoded = |key: &'static str, value: &'static str| {
            let kv = mvccpb::KeyValue {
                key: key.into(),
                value: value.into(),
                ..Default::default()
            };
            let kv = Names::new("verify").key_value(&kv);
            (kv.key, kv.value)
        };
        assert_eq!(decoded("verify/00007", "12"), (Key(7), Value(12)));
        assert_eq!(decoded("verify/7", "+12"), (FOREIGN_KEY, FOREIGN_VALUE));
        assert_eq!(decoded("other", ""), (FOREIGN_KEY, FOREIGN_VALUE));
    }
}
