//! A seeded mix of requests for one client.
//!
//! All clients contend for a few objects, and write equal contents on purpose: the next count, a
//! small count, an empty object, a deletion. A server that takes another client's write for its own
//! is found only in this way. Objects with generated names are soon changed and deleted, by anyone.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::record::{CONFLICT, NOT_FOUND};
use super::{Content, ListForm, Mark, Name, Object, Outcome, Request, ResourceVersion, Response};

/// Each client has its own range of marks.
const MARKS_PER_CLIENT: u64 = 1_000_000_000;
/// As in client-go.
const RETRIES_MAX: u32 = 10;

#[derive(Debug)]
pub struct Workload {
    random: StdRng,
    /// The objects for which all clients contend.
    names: Vec<Name>,
    last_mark: u64,
    /// The version of the last answer that had one.
    version: Option<ResourceVersion>,
    /// Each object that existed when this client last saw it.
    seen: BTreeMap<Name, Object>,
    /// What the last outcome calls for.
    follow_up: Option<Request>,
    retries: u32,
}

impl Workload {
    /// Clients of one run differ in `client`, and may share the seed. They contend for `objects`
    /// objects, or one at least.
    pub fn new(client: usize, objects: u16, seed: u64) -> Self {
        let last_mark = (client as u64 + 1) * MARKS_PER_CLIENT;
        Self {
            random: StdRng::seed_from_u64(seed ^ last_mark.rotate_left(24)),
            names: (0..objects.max(1)).map(Name::fixed).collect(),
            last_mark,
            version: None,
            seen: BTreeMap::new(),
            follow_up: None,
            retries: 0,
        }
    }

    /// Only increments an object that no other workload changes. That object keeps its state
    /// through an outage, so a write that a server repeats afterwards meets the result of an equal
    /// one.
    pub fn private(client: usize, seed: u64) -> Self {
        Self {
            names: vec![Name::private(client)],
            ..Self::new(client, 1, seed)
        }
    }

    pub fn next_request(&mut self) -> Request {
        if let Some(request) = self.follow_up.take() {
            return request;
        }

        let name = self.names[self.random.random_range(0..self.names.len())].clone();
        if name.is_private() {
            return self.increment(name);
        }

        match self.random.random_range(0..100) {
            0..35 => Request::Get { name },
            35..50 => Request::List(self.list_form()),
            50..57 => self.increment(name),
            57..64 => Request::SetCount {
                name,
                count: self.random.random_range(0..3),
            },
            64..76 => Request::Append {
                name,
                mark: self.mark(),
            },
            76..85 => self.delete(name),
            85..88 => Request::Create { name },
            88..92 => self.generate(),
            _ => self.tend_generated(),
        }
    }

    /// A write that is bound to make a new version, with which to end a history.
    pub fn generate(&mut self) -> Request {
        Request::Generate { mark: self.mark() }
    }

    /// Learns from an outcome. Like client-go, it repeats a request that got `Retry-After`.
    pub fn observe(&mut self, request: &Request, outcome: &Outcome) {
        if matches!(outcome, Outcome::Failed(status) if status.invites_retry())
            && self.retries < RETRIES_MAX
        {
            self.retries += 1;
            self.follow_up = Some(request.clone());
            return;
        }
        self.retries = 0;
        self.version = outcome.version().or(self.version);

        match outcome {
            Outcome::Done(Response::Object(object)) => {
                self.seen.insert(object.name.clone(), object.clone());
                if !request.is_write() && self.random.random_ratio(3, 4) {
                    self.follow_up = Some(self.increment(object.name.clone()));
                }
            }
            Outcome::Done(Response::List(list)) => {
                let by_name = |object: &Object| (object.name.clone(), object.clone());
                self.seen = list.objects.iter().map(by_name).collect();
            }
            Outcome::Done(Response::Deleted(_)) => self.forget(request),
            Outcome::Failed(status) if status.code == NOT_FOUND => self.forget(request),
            Outcome::Failed(status) if status.code == CONFLICT => {
                // Without lists, only a get tells the new version.
                if let Some(name) = request.name().filter(|name| name.is_private()) {
                    self.seen.remove(name);
                }
            }
            Outcome::Failed(_)
            | Outcome::Unsent
            | Outcome::Unanswered(_)
            | Outcome::Malformed(_) => {}
        }
    }

    /// Gives a contended object a successor at once, which a repeated deletion would hit.
    fn forget(&mut self, request: &Request) {
        let Some(name) = request.name() else { return };
        self.seen.remove(name);

        if self.names.contains(name) {
            self.follow_up = Some(Request::Create { name: name.clone() });
        }
    }

    fn list_form(&mut self) -> ListForm {
        match (self.random.random_range(0..5), self.version) {
            (0, Some(version)) => ListForm::Exact(version),
            (1, Some(version)) => ListForm::NotOlderThan(version),
            (2, _) => ListForm::Paged {
                limit: self.random.random_range(2..5),
            },
            _ => ListForm::Latest,
        }
    }

    fn increment(&mut self, name: Name) -> Request {
        let Some(seen) = self.seen.get(&name) else {
            return Request::Get { name };
        };

        Request::Update {
            version: self.random.random_ratio(9, 10).then_some(seen.version),
            content: Content {
                count: seen.content.count + 1,
                ..seen.content
            },
            name,
        }
    }

    fn delete(&mut self, name: Name) -> Request {
        let seen = self.seen.get(&name).map(|object| object.version);
        Request::Delete {
            name,
            version: seen.filter(|_| self.random.random_ratio(1, 4)),
        }
    }

    fn tend_generated(&mut self) -> Request {
        let generated = self
            .seen
            .keys()
            .filter(|name| !self.names.contains(name) && !name.is_private());
        let Some(name) = generated.choose(&mut self.random).cloned() else {
            return Request::List(ListForm::Latest);
        };

        if self.random.random_ratio(1, 4) {
            self.increment(name)
        } else {
            self.delete(name)
        }
    }

    fn mark(&mut self) -> Mark {
        self.last_mark += 1;
        Mark(self.last_mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::Status;

    fn sendings(code: u16, has_retry_after: bool) -> usize {
        let mut workload = Workload::new(0, 3, 0);
        let request = workload.generate();
        let outcome = Outcome::Failed(Status {
            code,
            has_retry_after,
            message: String::new(),
        });

        let repetitions = std::iter::repeat_with(|| {
            workload.observe(&request, &outcome);
            workload.next_request()
        });
        1 + repetitions.take_while(|next| *next == request).count()
    }

    #[test]
    fn only_retry_after_makes_a_client_repeat_a_request() {
        assert_eq!(sendings(503, true), 11);
        assert_eq!(sendings(429, true), 11);
        assert_eq!(sendings(503, false), 1);
        assert_eq!(sendings(500, false), 1);
    }
}
