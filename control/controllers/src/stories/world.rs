//! Carries requests, answers and watch events between the API, the leaders and the nodes, in the
//! order of simulated time. All faults strike here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::{Change, WatchEvent};
use kontiki_informers::resource::Key;
use kontiki_informers::watched::Watched;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::metadata;
use serde_json::Value;

use super::api::{self, Answer, Api, Request};
use super::failure::Failure;
use super::faults::{Fault, Faults, LATENCY};
use super::invariants::{self, Invariants};
use super::leader::{Leader, Reply};
use super::planted::Bug;
use super::story::Step;
use super::trace::{Term, Trace, Write};
use super::{clock, node, watch};

const START: &str = "2026-06-01T00:00:00Z";
/// A leader that takes more ticks for a step is in an endless loop.
const TICKS_MAX: usize = 5000;
const WARM_UP: Duration = Duration::from_secs(1);

enum Input {
    Request(Term, Request, Reply),
    Answer(Reply, Answer),
    /// A request takes effect, although it has been answered with an error.
    LateCommit(Term, Request),
    Watched(Term, Watched),
    Relist(Term, &'static str),
    Stop(Term),
    /// The node of this pod looks at it.
    Node(Key),
}

pub(super) struct World<'a> {
    pub api: Api,
    pub faults: Faults,
    pub invariants: Invariants,
    name: &'static str,
    bug: Option<Bug>,
    leaders: BTreeMap<Term, Leader>,
    term: Term,
    inputs: BTreeMap<Timestamp, Vec<Input>>,
    /// The trace of the current step.
    trace: Trace,
    timeline: &'a mut Vec<String>,
}

impl<'a> World<'a> {
    pub(super) fn new(
        name: &'static str,
        faults: Faults,
        bug: Option<Bug>,
        timeline: &'a mut Vec<String>,
    ) -> Self {
        clock::set(START.parse().unwrap());
        let mut world = Self::without_leader(name, faults, bug, timeline);
        world.elect(Duration::ZERO);
        world
    }

    fn without_leader(
        name: &'static str,
        faults: Faults,
        bug: Option<Bug>,
        timeline: &'a mut Vec<String>,
    ) -> Self {
        timeline.push(format!("# {name}"));
        Self {
            api: Api::default(),
            faults,
            invariants: Invariants::default(),
            name,
            bug,
            leaders: BTreeMap::new(),
            term: 0,
            inputs: BTreeMap::new(),
            trace: Trace::default(),
            timeline,
        }
    }

    /// Plays the steps on a copy of this world that has no faults.
    pub(super) fn foresee(
        &mut self,
        steps: &[Step],
        duration: Duration,
    ) -> Result<VecDeque<Trace>, Failure> {
        let now = clock::now();
        // Its leader has listed everything by the time of the next step.
        clock::set(now - WARM_UP);
        let mut copy = World::without_leader(
            "without further faults",
            Faults::default(),
            self.bug,
            self.timeline,
        );
        copy.api = self.api.clone();
        copy.invariants = self.invariants.clone();
        copy.elect(Duration::ZERO);
        copy.run_for(WARM_UP)?;

        let traces = steps.iter().map(|step| copy.play(step, duration)).collect();
        clock::set(now);
        self.timeline.push(format!("# {}, continued", self.name));
        traces
    }

    pub(super) fn play(&mut self, step: &Step, duration: Duration) -> Result<Trace, Failure> {
        self.trace.before = self.api.all().cloned().collect();
        self.api.step += 1;
        self.timeline
            .push(format!("## {}: {}", self.api.step, step.say));
        self.faults.open_window();

        for template in &step.requests {
            for request in template.fill(&self.api) {
                // A story expects some refusals.
                let _ = self.serve(None, &request)?;
            }
        }

        // As in Kubernetes, only a new leader starts a Job for a time before the edit. Faults may
        // bring one at any time, so all runs get one now.
        if step.edits_schedule() {
            self.elect(Duration::ZERO);
        }
        self.run_for(duration)?;

        self.trace.after = self.api.all().cloned().collect();
        Ok(std::mem::take(&mut self.trace))
    }

    /// Starts a new leader. The old one goes on for `overlap`.
    pub(super) fn elect(&mut self, overlap: Duration) {
        self.after(overlap, Input::Stop(self.term));
        self.term += 1;
        self.log(
            Some(self.term),
            &format!("starts, with {overlap:?} of overlap"),
        );

        let leader = Leader::start();
        watch::first_events().iter().for_each(|it| leader.show(it));
        self.leaders.insert(self.term, leader);
        for kind in watch::KINDS {
            self.list(self.term, &kind.plural, None);
        }
    }

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let end = clock::now() + duration;
        let mut ticks = 0;
        while ticks < TICKS_MAX {
            let term = self.term;
            let Some(tick) = self.inputs.first_entry().filter(|it| *it.key() < end) else {
                clock::set(end);
                return Ok(());
            };

            clock::set(*tick.key());
            for input in tick.remove() {
                self.handle(input)?;
            }
            self.run_leaders()?;

            // Each new leader repeats work, and faults may bring thousands of them.
            ticks = if self.term == term { ticks + 1 } else { 0 };
        }
        Err(Failure::Unsettled { world: self.name })
    }

    fn handle(&mut self, input: Input) -> Result<(), Failure> {
        match input {
            Input::Request(term, request, reply) => self.receive(term, request, reply)?,
            Input::Answer(reply, answer) => drop(reply.send(match answer {
                Ok(object) => (200, object.to_string()),
                Err(error) => (error.code, error.to_status().to_string()),
            })),
            Input::LateCommit(term, request) => self.serve_unanswered(term, &request)?,
            Input::Watched(term, event) => {
                if let Some(leader) = self.leaders.get(&term) {
                    leader.show(&event);
                }
            }
            Input::Relist(term, plural) => self.list(term, plural, self.bug),
            Input::Stop(term) => drop(self.leaders.remove(&term)),
            Input::Node(key) => {
                let pod = self.api.find("pods", &key);
                if let Some(request) = pod.and_then(|pod| node::next_request(pod)) {
                    self.serve(None, &request)?.unwrap();
                }
            }
        }
        Ok(())
    }

    fn run_leaders(&mut self) -> Result<(), Failure> {
        for (&term, leader) in &mut self.leaders {
            let requests = leader.run();
            for at in clock::take_timers() {
                if leader.timers.insert(at) {
                    let wake = Input::Watched(term, watch::without_effect());
                    self.inputs.entry(at).or_default().push(wake);
                }
            }

            for (request, reply) in requests? {
                let at = clock::now() + self.faults.latency(Fault::Delay);
                let request = Input::Request(term, request, reply);
                self.inputs.entry(at).or_default().push(request);
            }
        }
        Ok(())
    }

    fn receive(&mut self, term: Term, mut request: Request, reply: Reply) -> Result<(), Failure> {
        invariants::check_request(&request).map_err(|violation| Failure::Request {
            request: request.to_string(),
            violation,
        })?;
        // After that check, so that a bug is found by its consequences.
        if let Some(bug) = self.bug {
            bug.alter_request(&mut request);
        }

        let mut answer = Err(if self.faults.has_late_commits {
            ApiError::internal("the outcome is unknown")
        } else {
            ApiError::timeout()
        });
        if self.faults.strikes(Fault::LostRequest) {
            self.log(Some(term), &format!("{request}: lost"));
            if self.faults.has_late_commits {
                let delay = self.faults.pause() * 4;
                self.after(delay, Input::LateCommit(term, request));
            }
        } else if self.faults.strikes(Fault::LostAnswer) {
            self.serve_unanswered(term, &request)?;
        } else {
            answer = self.serve(Some(term), &request)?;
        }
        let latency = self.faults.latency(Fault::Delay);
        self.after(latency, Input::Answer(reply, answer));

        if self.faults.strikes(Fault::Restart) {
            self.elect(Duration::ZERO);
        } else if self.leaders.len() == 1 && self.faults.strikes(Fault::SecondLeader) {
            let overlap = self.faults.pause() * 4;
            self.elect(overlap);
        }
        Ok(())
    }

    fn serve_unanswered(&mut self, term: Term, request: &Request) -> Result<(), Failure> {
        if let Ok(object) = self.serve(Some(term), request)? {
            self.trace.unanswered.push(object);
        }
        self.log(Some(term), "loses that answer");
        Ok(())
    }

    /// Fails if the request breaks an invariant.
    fn serve(&mut self, term: Option<Term>, request: &Request) -> Result<Answer, Failure> {
        let answer = self.api.serve(request);
        let outcome = match &answer {
            Ok(object) => metadata(object).resource_version(),
            Err(error) => error.reason,
        };
        self.log(term, &format!("{request}: {outcome} {}", request.body));
        if request.method == Method::POST && matches!(outcome, "Forbidden" | "InternalError") {
            self.trace.refused.push(request.body.clone());
        }

        for (plural, change) in std::mem::take(&mut self.api.changes) {
            let verdict = self.invariants.check(&self.api, request, plural, &change);
            verdict.map_err(|violation| Failure::Write {
                world: self.name,
                request: request.to_string(),
                violation,
            })?;
            self.publish(plural, &change);
            self.trace.writes.push(Write { term, change });
        }
        Ok(answer)
    }

    fn publish(&mut self, plural: &'static str, change: &Change<Value>) {
        let object = Arc::clone(change.object());
        if plural == "pods" {
            let latency = self.faults.latency(Fault::Delay);
            self.after(latency, Input::Node(api::key_of(&object)));
        }

        let event = match change.new {
            Some(_) => watch::event(plural, WatchEvent::Apply(object)),
            None => watch::event(plural, WatchEvent::Delete(object)),
        };
        for (&term, leader) in &mut self.leaders {
            let Some(last) = leader.watches.get_mut(plural) else {
                continue;
            };
            let mut at = (clock::now() + self.faults.latency(Fault::StaleCache)).max(*last);
            *last = at;

            let mut input = Input::Watched(term, event.clone());
            if self.faults.strikes(Fault::Relist) {
                leader.watches.remove(plural);
                at += self.faults.pause();
                input = Input::Relist(term, plural);
                self.timeline
                    .push(format!("    {term} lists again at {at:.3}"));
            } else if at > clock::now() + LATENCY {
                self.timeline.push(format!("    {term} sees it at {at:.3}"));
            }
            self.inputs.entry(at).or_default().push(input);
        }
    }

    /// Opens a watch.
    fn list(&mut self, term: Term, plural: &'static str, bug: Option<Bug>) {
        let Some(leader) = self.leaders.get_mut(&term) else {
            return;
        };
        let mut events = vec![WatchEvent::Init];
        events.extend(self.api.all_of(plural).cloned().map(WatchEvent::InitApply));
        events.push(WatchEvent::InitDone);
        if let Some(bug) = bug {
            bug.alter_relist(&mut events);
        }

        // Among so many kinds, one would always be late, and no leader would start quickly.
        let latency = match self.api.all_of(plural).next() {
            Some(_) => self.faults.latency(Fault::StaleCache),
            None => LATENCY,
        };
        leader.watches.insert(plural, clock::now() + latency);
        for event in events {
            self.after(latency, Input::Watched(term, watch::event(plural, event)));
        }
    }

    fn after(&mut self, delay: Duration, input: Input) {
        let at = clock::now() + delay;
        self.inputs.entry(at).or_default().push(input);
    }

    fn log(&mut self, term: Option<Term>, text: &str) {
        let leader = term.map_or("-".to_owned(), |term| term.to_string());
        self.timeline
            .push(format!("{:.3} {leader} {text}", clock::now()));
    }
}
