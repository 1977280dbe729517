//! Finds devices for all requests on one node, by backtracking.
//!
//! The first solution in upstream's order wins, so both choose the same devices. Forward checking
//! cuts the branches in which too few devices are left. The problem is NP-hard all the same, so
//! each step is paid for, in the units of CEL's budget: about a tenth of a microsecond.

use k8s_openapi::api::core::v1::Node;
use kontiki_rules::devices::{rule_selects, tolerates};
use kontiki_schema::cel;

use super::capacity::{self, Consumption};
use super::inventory::{Inventory, PoolId};
use super::offers::{Flaw, Mistake, Offer, Offers, draws};
use super::requests::{Alternative, Request};
use crate::limits;

/// A request, by its position, and one of its alternatives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub request: usize,
    pub alternative: usize,
}

/// A device for a request.
#[derive(Clone, Debug)]
pub(super) struct Pick<'a> {
    pub choice: Choice,
    pub offer: Offer<'a>,
    pub consumption: Consumption,
    /// Whether the pick draws on the pool's counters. Of the users of a shareable device, only the
    /// first does.
    draws_counters: bool,
}

/// Why a node has no devices for the requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Miss {
    /// The request at this position cannot be met even by itself.
    Shortage(usize),
    /// The requests cannot be met together, or within their constraints.
    Conflict,
    /// This pool might have helped, if its driver had not made this mistake.
    InvalidPool(PoolId, Mistake),
    /// A request asks for all devices, which are unknown because of a flawed pool on this node.
    Uncountable(String),
    /// The search has run out of steps.
    Exhausted,
    /// A claim or class has an error. No other node is used either, so that the error is noticed.
    Error(String),
}

struct Search<'r, 'a> {
    requests: &'r [&'r Request<'a>],
    node: &'r Node,
    inventory: &'a Inventory,
    offers: Offers<'a>,
    picks: Vec<Pick<'a>>,
    steps: u64,
    /// These further steps can be spent only on selectors.
    selector_steps: u64,
}

/// Picks devices for all requests, and returns the picks in the order of the requests.
///
/// An ordinary pass over the node's own devices is free, so that a large cluster exhausts nothing.
/// The rest comes off `reserve`, of which one node gets half, so that it cannot starve the others.
pub(super) fn search<'a>(
    requests: &[&Request<'a>],
    node: &Node,
    inventory: &'a Inventory,
    reserve: &mut u64,
) -> Result<Vec<Pick<'a>>, Miss> {
    let offers = Offers::on(node, inventory);
    let own = offers
        .devices
        .iter()
        .filter(|offer| offer.reach().node.is_some());
    let free = 1 + own.take(limits::DEVICES_PER_POD_MAX).count() as u64;
    let lent = *reserve / 2;

    let mut search = Search {
        requests,
        node,
        inventory,
        offers,
        picks: Vec::new(),
        steps: lent + free * limits::SEARCH_STEPS_PER_DEVICE,
        selector_steps: free * limits::SELECTOR_STEPS_PER_DEVICE,
    };
    let result = search.run();
    *reserve -= lent.saturating_sub(search.steps);

    if let Err(Miss::Shortage(_) | Miss::Conflict) = result {
        for (pool, flaw) in search.offers.flawed {
            if let Flaw::Invalid(mistake) = flaw {
                return Err(Miss::InvalidPool(pool.clone(), mistake));
            }
        }
    }
    result.map(|()| search.picks)
}

impl<'r, 'a> Search<'r, 'a> {
    fn run(&mut self) -> Result<(), Miss> {
        self.check_sizes()?;

        for request in 0..self.requests.len() {
            if !self.may_be_met(request)? {
                return Err(Miss::Shortage(request));
            }
        }
        self.meet(0)?.then_some(()).ok_or(Miss::Conflict)
    }

    /// Checks that no claim asks for more devices than its status can list.
    fn check_sizes(&mut self) -> Result<(), Miss> {
        let mut total: usize = 0;
        for (position, request) in self.requests.iter().enumerate() {
            if position > 0 && self.requests[position - 1].claim != request.claim {
                total = 0;
            }

            let mut least = usize::MAX;
            for choice in self.choices(position) {
                least = least.min(self.count(choice)?);
            }
            total = total.saturating_add(least);

            let limit = limits::DEVICES_PER_CLAIM_MAX;
            if total > limit {
                return Err(Miss::Error(format!(
                    "{request}: exceeds the claim limit of {limit} devices"
                )));
            }
        }
        Ok(())
    }

    /// Whether the request could be met if it were the only one.
    fn may_be_met(&mut self, request: usize) -> Result<bool, Miss> {
        for choice in self.choices(request) {
            let count = self.count(choice)?;
            match self.first_of(choice, count, 0) {
                Ok(None) => {}
                // The search may never come to the device that causes the error.
                Ok(Some(_)) | Err(Miss::Error(_)) => return Ok(true),
                Err(miss) => return Err(miss),
            }
        }
        Ok(false)
    }

    /// Meets this request and all later ones.
    fn meet(&mut self, request: usize) -> Result<bool, Miss> {
        let Some(Request { claim, .. }) = self.requests.get(request) else {
            return Ok(true);
        };
        let so_far = self
            .picks
            .iter()
            .rev()
            .take_while(|pick| self.requests[pick.choice.request].claim == *claim)
            .count();

        for choice in self.choices(request) {
            let count = self.count(choice)?;
            if count == 0 || count > limits::DEVICES_PER_CLAIM_MAX - so_far {
                continue;
            }
            // This limit bounds the recursion.
            let limit = limits::DEVICES_PER_POD_MAX;
            if self.picks.len() + count > limit {
                return Err(Miss::Error(format!("a pod gets at most {limit} devices")));
            }

            let is_met = match self.alternative(choice).count {
                Some(count) => self.pick_some(choice, count, 0)?,
                None => self.pick_all(choice)?,
            };
            if is_met {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` more devices from the offer at `start` on, and meets the later requests.
    fn pick_some(&mut self, choice: Choice, count: usize, mut start: usize) -> Result<bool, Miss> {
        if count == 0 {
            return self.meet(choice.request + 1);
        }

        let before = self.picks.len();
        while let Some((position, pick)) = self.first_of(choice, count, start)? {
            start = position + 1;
            self.push(pick);
            if self.pick_some(choice, count - 1, start)? {
                return Ok(true);
            }
            self.truncate(before);
        }
        Ok(false)
    }

    fn pick_all(&mut self, choice: Choice) -> Result<bool, Miss> {
        let before = self.picks.len();
        for offer in self.all_matching(choice)? {
            let Some(pick) = self.available(choice, offer)? else {
                self.truncate(before);
                return Ok(false);
            };
            if !self.keeps_constraints(&pick)? {
                let request = self.requests[choice.request];
                return Err(Miss::Error(format!(
                    "{request}: asks for all devices, but {offer} violates a constraint"
                )));
            }
            self.push(pick);
        }

        let is_met = self.meet(choice.request + 1)?;
        if !is_met {
            self.truncate(before);
        }
        Ok(is_met)
    }

    /// Finds the first offer from `start` on that can be picked now, if at least `count` offers can.
    fn first_of(
        &mut self,
        choice: Choice,
        count: usize,
        start: usize,
    ) -> Result<Option<(usize, Pick<'a>)>, Miss> {
        let mut first = None;
        let mut found = 0;
        for position in start..self.offers.devices.len() {
            if let Some(pick) = self.available(choice, self.offers.devices[position])?
                && self.keeps_constraints(&pick)?
            {
                first.get_or_insert((position, pick));
                found += 1;
                if found == count {
                    return Ok(first);
                }
            }
        }
        Ok(None)
    }

    fn count(&mut self, choice: Choice) -> Result<usize, Miss> {
        self.spend(1)?;
        match self.alternative(choice).count {
            Some(count) => Ok(count),
            None => Ok(self.all_matching(choice)?.len()),
        }
    }

    /// Returns all devices that match, also those in use, which then fail the request.
    fn all_matching(&mut self, choice: Choice) -> Result<Vec<Offer<'a>>, Miss> {
        if let Some(((driver, pool), flaw)) = self.offers.flawed.first() {
            let request = self.requests[choice.request];
            let state = match flaw {
                Flaw::Incomplete => "being updated",
                Flaw::Invalid(_) => "invalid",
            };
            return Err(Miss::Uncountable(format!(
                "{request}: asks for all devices, but resource pool {driver}/{pool} is {state}"
            )));
        }

        let mut matching = Vec::new();
        for position in 0..self.offers.devices.len() {
            let offer = self.offers.devices[position];
            if self.matches(choice, &offer)?.is_some() {
                matching.push(offer);
            }
        }
        Ok(matching)
    }

    /// Returns what the request would consume, if this is the kind of device that it asks for.
    fn matches(&mut self, choice: Choice, offer: &Offer<'a>) -> Result<Option<Consumption>, Miss> {
        let wanted = self.alternative(choice);

        // The steps for selectors are spent first.
        let mut steps = self.steps + self.selector_steps;
        let verdict = wanted.selects(offer, &mut steps);
        self.steps = self.steps.min(steps);
        self.selector_steps = steps - self.steps;

        let is_selected = verdict.map_err(|error| match error {
            cel::Error::OutOfBudget => Miss::Exhausted,
            cel::Error::Failed(why) => {
                Miss::Error(format!("{}: {why}", self.requests[choice.request]))
            }
        })?;
        self.spend(1 + offer.device.capacity.iter().flatten().count())?;

        if !is_selected || !offer.reach().includes(self.node) {
            return Ok(None);
        }
        capacity::consumption(offer.device, &offer.spec().driver, wanted.capacity)
            .map_err(|why| Miss::Error(format!("{}: {why}", self.requests[choice.request])))
    }

    /// Makes a pick if the device matches, and neither other claims nor earlier picks rule it out.
    fn available(&mut self, choice: Choice, offer: Offer<'a>) -> Result<Option<Pick<'a>>, Miss> {
        self.spend(1 + self.picks.len() / 8 + offer.holders.len() / 8)?;
        if self.is_taken(choice, &offer) {
            return Ok(None);
        }
        let Some(consumption) = self.matches(choice, &offer)? else {
            return Ok(None);
        };

        let is_in_use = offer.holders.iter().any(|holder| holder.share_id.is_some())
            || self.picks_of(&offer).next().is_some();
        let pick = Pick {
            choice,
            offer,
            consumption,
            draws_counters: offer.device.consumes_counters.is_some()
                && !(offer.is_shareable() && is_in_use),
        };
        let is_available =
            self.has_capacity(&pick)? && self.has_counters(&pick)? && self.is_tolerated(&pick)?;
        Ok(is_available.then_some(pick))
    }

    fn is_taken(&self, choice: Choice, offer: &Offer<'a>) -> bool {
        let claim = |choice: Choice| &self.requests[choice.request].claim;
        match (self.alternative(choice).is_admin, offer.is_shareable()) {
            (true, true) => false,
            (true, false) => self
                .picks_of(offer)
                .any(|pick| claim(pick.choice) == claim(choice)),
            // A holder without a share got the whole device before its driver made it shareable.
            (false, true) => offer.holders.iter().any(|holder| holder.share_id.is_none()),
            (false, false) => !offer.holders.is_empty() || self.picks_of(offer).next().is_some(),
        }
    }

    fn has_capacity(&mut self, pick: &Pick<'a>) -> Result<bool, Miss> {
        let offer = &pick.offer;
        if !offer.is_shareable() {
            return Ok(true);
        }
        self.spend(pick.consumption.len() * offer.holders.len())?;

        let mut capacities = offer.device.capacity.iter().flatten().enumerate();
        Ok(capacities.all(|(position, (name, whole))| {
            let held = offer
                .holders
                .iter()
                .filter_map(|holder| {
                    capacity::find(holder.consumed_capacity.as_ref(), name, &holder.driver)
                })
                .map(capacity::parse);
            let picked = self
                .picks_of(offer)
                .chain([pick])
                .filter_map(|pick| pick.consumption.get(position).copied());
            let used = held.chain(picked).map(|amount| amount.nanos);
            used.fold(0, i128::saturating_add) <= capacity::parse(&whole.value).nanos
        }))
    }

    fn has_counters(&mut self, pick: &Pick<'a>) -> Result<bool, Miss> {
        if !pick.draws_counters {
            return Ok(true);
        }
        self.spend(self.offers.counters[pick.offer.pool].len())?;

        let counters = &self.offers.counters[pick.offer.pool];
        let is_overdrawn = counters.values().any(|left| *left < 0);
        Ok(!is_overdrawn
            && draws(pick.offer.device).all(|(name, amount)| amount <= counters[&name]))
    }

    fn is_tolerated(&mut self, pick: &Pick<'a>) -> Result<bool, Miss> {
        let rules = &self.inventory.taint_rules;
        let device = pick.offer.device;
        let spec = pick.offer.spec();
        let tolerations = self
            .alternative(pick.choice)
            .tolerations
            .unwrap_or_default();
        self.spend(rules.len() / 8 + device.taints.iter().flatten().count())?;

        let by_rule = rules
            .iter()
            .filter(|rule| rule_selects(rule, &spec.driver, &spec.pool.name, &device.name))
            .map(|rule| &rule.spec.taint);
        Ok(device
            .taints
            .iter()
            .flatten()
            .chain(by_rule)
            .filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"))
            .all(|taint| tolerations.iter().any(|one| tolerates(one, taint))))
    }

    fn keeps_constraints(&mut self, pick: &Pick<'a>) -> Result<bool, Miss> {
        let request = self.requests[pick.choice.request];
        self.spend(request.constraints.len() * (1 + self.picks.len()))?;

        Ok(request.constraints.iter().all(|constraint| {
            let is_bound = |pick: &Pick<'a>| {
                self.requests[pick.choice.request].claim == request.claim
                    && self
                        .alternative(pick.choice)
                        .is_among(constraint.requests.as_deref())
            };
            if !is_bound(pick) {
                return true;
            }

            let must_match = constraint.match_attribute.is_some();
            let name = constraint
                .match_attribute
                .as_deref()
                .or(constraint.distinct_attribute.as_deref())
                .unwrap_or_default();
            let value = pick.offer.attribute(name);
            let mut others = self.picks.iter().filter(|other| is_bound(other));
            value.is_some()
                && others.all(|other| (other.offer.attribute(name) == value) == must_match)
        }))
    }

    fn push(&mut self, pick: Pick<'a>) {
        self.adjust_counters(&pick, i128::wrapping_sub);
        self.picks.push(pick);
    }

    fn truncate(&mut self, length: usize) {
        while self.picks.len() > length
            && let Some(pick) = self.picks.pop()
        {
            self.adjust_counters(&pick, i128::wrapping_add);
        }
    }

    fn adjust_counters(&mut self, pick: &Pick<'a>, operation: fn(i128, i128) -> i128) {
        if !pick.draws_counters {
            return;
        }

        for (name, amount) in draws(pick.offer.device) {
            let left = self.offers.counters[pick.offer.pool]
                .entry(name)
                .or_default();
            *left = operation(*left, amount);
        }
    }

    fn picks_of(&self, offer: &Offer<'a>) -> impl Iterator<Item = &Pick<'a>> {
        self.picks.iter().filter(|pick| pick.offer.is(offer))
    }

    fn choices(&self, request: usize) -> impl Iterator<Item = Choice> + use<> {
        (0..self.requests[request].alternatives.len()).map(move |alternative| Choice {
            request,
            alternative,
        })
    }

    fn alternative(&self, choice: Choice) -> &'r Alternative<'a> {
        &self.requests[choice.request].alternatives[choice.alternative]
    }

    fn spend(&mut self, steps: usize) -> Result<(), Miss> {
        self.steps = self
            .steps
            .checked_sub(steps as u64)
            .ok_or(Miss::Exhausted)?;
        Ok(())
    }
}
