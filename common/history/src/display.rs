//! Operations as lines of a timeline. Keys are `k3`, values `v17`, revisions `r42`.

use std::fmt::{self, Display, Formatter};

use crate::{Key, KeyValue, Operation, Outcome, Request, Response, Value};

/// A longer read shows only how many keys it found.
const KEYS_SHOWN_MAX: usize = 2;

impl Display for Operation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            member,
            invoked,
            completed,
            request,
            outcome,
        } = self;
        let invoked = invoked.as_secs_f64();
        let completed = completed.as_secs_f64();
        write!(
            f,
            "{invoked:.4}-{completed:.4} s client {client} member {member}: {request} -> {outcome}"
        )
    }
}

impl Display for Request {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get { key } => write!(f, "get {key}"),
            Self::List => f.write_str("list"),
            Self::Page { revision: 0, limit } => write!(f, "list in pages of {limit}"),
            Self::Page { revision, limit } => write!(f, "list r{revision} in pages of {limit}"),
            Self::Put {
                key,
                value,
                lease: None,
            } => write!(f, "put {key}={value}"),
            Self::Put {
                key,
                value,
                lease: Some(lease),
            } => write!(f, "put {key}={value} with lease {lease}"),
            Self::Delete { key } => write!(f, "delete {key}"),
            Self::DeleteRange { first, last } => write!(f, "delete {first} to {last}"),
            Self::Swap {
                key,
                mod_revision: 0,
                value,
            } => write!(f, "put {key}={value} if absent"),
            Self::Swap {
                key,
                mod_revision,
                value,
            } => write!(f, "put {key}={value} if modified at r{mod_revision}"),
            Self::PutPair {
                keys: [first, second],
                value,
            } => write!(f, "put {first},{second}={value}"),
            Self::PutAfterRead {
                key,
                revision,
                value,
            } => write!(f, "get {key} at r{revision} and put {key}={value}"),
            Self::Grant { lease, ttl_s } => write!(f, "grant lease {lease} for {ttl_s} s"),
            Self::KeepAlive { lease } => write!(f, "keep lease {lease} alive"),
            Self::Revoke { lease } => write!(f, "revoke lease {lease}"),
            Self::Compact { revision } => write!(f, "compact r{revision}"),
        }
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // A server chooses these texts, so they are escaped.
        match self {
            Self::Done(response) => response.fmt(f),
            Self::Refused(reason) => write!(f, "refused: {}", reason.escape_debug()),
            Self::Unknown(reason) => write!(f, "unknown: {}", reason.escape_debug()),
        }
    }
}

impl Display for Response {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { revision, found } if found.is_empty() => write!(f, "r{revision} absent"),
            Self::Read { revision, found } if found.len() > KEYS_SHOWN_MAX => {
                write!(f, "r{revision} {} keys", found.len())
            }
            Self::Read { revision, found } => {
                write!(f, "r{revision}")?;
                found.iter().try_for_each(|kv| write!(f, " {kv}"))
            }
            Self::Written { revision } => write!(f, "r{revision} written"),
            Self::Deleted {
                revision,
                existed: true,
            } => write!(f, "r{revision} deleted"),
            Self::Deleted {
                revision,
                existed: false,
            } => write!(f, "r{revision} absent"),
            Self::Removed { revision, found } => {
                write!(f, "r{revision} deleted {} keys", found.len())
            }
            Self::Conflict {
                revision,
                found: Some(kv),
            } => write!(f, "r{revision} conflict: {kv}"),
            Self::Conflict {
                revision,
                found: None,
            } => write!(f, "r{revision} conflict: absent"),
            Self::Leased { ttl_s } => write!(f, "{ttl_s} s left"),
            Self::Revoked { revision } => write!(f, "r{revision} revoked"),
            Self::NoSuchLease => f.write_str("no such lease"),
            Self::Compacted => f.write_str("compacted"),
        }
    }
}

impl Display for KeyValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        } = self;
        write!(
            f,
            "{key}={value} (modified r{mod_revision}, created r{create_revision}, version {version}"
        )?;
        if let Some(lease) = lease {
            write!(f, ", lease {lease}")?;
        }
        f.write_str(")")
    }
}

impl Display for Key {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "k{}", self.0)
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}
