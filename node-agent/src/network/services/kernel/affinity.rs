//! The rules of `sessionAffinity: ClientIP`: a chain for each such frontend, with two rules for
//! each of its backends, as kube-proxy has them.
//!
//! The kernel could look a client's backend up in a map, and check the result in a set. But `nft`
//! cannot express that, and aborts when it meets such a rule.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_rules::network::octets;

use super::{create_filter, filter_name, mark_hidden_client, origin_name, protocol_number};
use crate::network::services::table::Element;
use crate::network::services::{Backend, Balance, Frontend, Origin, PrefixLengths, Target};
use crate::runtime::network::nftables::Side::Source;
use crate::runtime::network::nftables::{Expression as E, Transaction, Verdict};

/// This set has each client's address with the number of its backend.
pub(super) const CLIENTS: &str = "clients";

/// The frontends with affinity that the kernel has.
#[derive(Debug, Default)]
pub(super) struct Affinity {
    balances: BTreeMap<Frontend, Balance>,
    /// The number of each backend. One that returns gets a new number, so its former clients stay
    /// where they have gone.
    numbers: BTreeMap<Frontend, BTreeMap<Backend, u32>>,
    last_number: u32,
}

/// What an [`Element::Frontend`] with affinity says.
struct Sticky {
    frontend: Frontend,
    balance: Balance,
    filter: Option<PrefixLengths>,
}

impl Affinity {
    /// Brings the chains of the transaction's family up to date. The transaction has deleted the
    /// `removed` elements, and adds the others afterwards.
    pub(super) fn change(
        &mut self,
        transaction: &mut Transaction<'_>,
        removed: &[Element],
        added: &[Element],
    ) {
        let family = transaction.family;
        let removed = || removed.iter().filter(|it| it.family() == family);
        let added = || added.iter().filter(|it| it.family() == family);

        let mut stale = BTreeSet::new();
        for (frontend, backend) in added().filter_map(member) {
            self.add_backend(frontend, backend);
            stale.insert(frontend);
        }
        for (frontend, backend) in removed().filter_map(member) {
            self.remove_backend(frontend, backend);
            stale.insert(frontend);
        }

        for old in removed().filter_map(Sticky::of) {
            let name = chain_name(&old.frontend);
            if let Some(lengths) = old.filter {
                transaction.delete_chain(&filter_name(&name, lengths));
            }
            transaction.delete_chain(&name);
            self.balances.remove(&old.frontend);
        }

        // The frontends that are left here have changed only their backends.
        for frontend in stale {
            if let Some(balance) = self.balances.get(&frontend) {
                transaction.flush_chain(&chain_name(&frontend));
                self.add_rules(transaction, &frontend, balance);
            }
        }

        for new in added().filter_map(Sticky::of) {
            let name = chain_name(&new.frontend);
            transaction.create_chain(&name, None);
            self.add_rules(transaction, &new.frontend, &new.balance);
            if let Some(lengths) = new.filter {
                create_filter(transaction, &name, &new.balance, lengths);
            }
            self.balances.insert(new.frontend, new.balance);
        }
    }

    /// A client keeps its backend from whichever origin it comes, so both have the same number.
    fn add_backend(&mut self, frontend: Frontend, backend: Backend) {
        let known = [Origin::Inside, Origin::Outside]
            .into_iter()
            .find_map(|origin| {
                let numbers = self.numbers.get(&Frontend { origin, ..frontend })?;
                numbers.get(&backend).copied()
            });
        let number = known.unwrap_or_else(|| {
            // The kernel refuses a draw that could overflow.
            self.last_number = (self.last_number + 1) % (u32::MAX - 1);
            self.last_number
        });

        let numbers = self.numbers.entry(frontend).or_default();
        numbers.insert(backend, number);
    }

    fn remove_backend(&mut self, frontend: Frontend, backend: Backend) {
        let numbers = self.numbers.entry(frontend).or_default();
        numbers.remove(&backend);
        if numbers.is_empty() {
            self.numbers.remove(&frontend);
        }
    }

    fn add_rules(&self, transaction: &mut Transaction<'_>, frontend: &Frontend, balance: &Balance) {
        let name = chain_name(frontend);
        mark_hidden_client(transaction, &name, balance);

        let backends = || self.numbers.get(frontend).into_iter().flatten();
        let width = transaction.width();
        let client = |value| [E::Address(Source, 0), E::Number { value, to: width }];
        let protocol = protocol_number(frontend.protocol);
        let mut choose_if = |condition: &[E<'_>], backend: &Backend, number: u32| {
            let address = octets(backend.address);
            let port = backend.port.to_be_bytes();
            let action = [
                E::Remember {
                    set: CLIENTS,
                    from: 0,
                    timeout_s: balance.affinity_s.unwrap_or_default(),
                },
                // nft loads a DNAT to a port only after a match on the protocol.
                E::Meta {
                    key: libc::NFT_META_L4PROTO,
                    to: 0,
                },
                E::Equal {
                    from: 0,
                    value: &protocol[..1],
                },
                E::Constant {
                    to: 0,
                    value: &address,
                },
                E::Constant {
                    to: width,
                    value: &port,
                },
                E::Redirect { from: 0 },
            ];
            transaction.add_rule(&name, &[condition, &client(number), &action].concat());
        };

        for (backend, number) in backends() {
            let is_known = E::Lookup {
                set: CLIENTS,
                from: 0,
                to: None,
            };
            choose_if(
                &[&client(*number)[..], &[is_known]].concat(),
                backend,
                *number,
            );
        }

        // Each rule draws among the backends that are left, which gives all the same chance.
        for ((backend, number), count) in backends().zip((1..=balance.backends).rev()) {
            let is_drawn = [
                E::Random {
                    first: 0,
                    count,
                    to: 0,
                },
                E::Equal {
                    from: 0,
                    value: &[0; 4],
                },
            ];
            choose_if(&is_drawn, backend, *number);
        }

        // The set of clients is full.
        let random = Verdict::Goto(super::chain_name(balance));
        transaction.add_rule(&name, &[E::Verdict(random)]);
    }
}

impl Sticky {
    fn of(element: &Element) -> Option<Self> {
        let (frontend, balance, filter) = match *element {
            Element::Frontend(frontend, Target::Balance(balance)) => (frontend, balance, None),
            Element::Frontend(frontend, Target::Restricted(balance, lengths)) => {
                (frontend, balance, Some(lengths))
            }
            _ => return None,
        };
        balance.affinity_s.is_some().then_some(Self {
            frontend,
            balance,
            filter,
        })
    }
}

fn member(element: &Element) -> Option<(Frontend, Backend)> {
    match *element {
        Element::Member(frontend, backend) => Some((frontend, backend)),
        _ => None,
    }
}

/// nft's names have no colons.
pub(super) fn chain_name(frontend: &Frontend) -> String {
    let origin = origin_name(frontend.origin);
    let address = frontend.address.to_string().replace(':', "_");
    let protocol = protocol_number(frontend.protocol)[0];
    format!("{origin}-sticky-{address}-{protocol}-{}", frontend.port)
}
