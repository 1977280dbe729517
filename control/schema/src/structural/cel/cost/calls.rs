//! What a call costs beside its arguments, and how large its result is. A method's target is its
//! first argument.

use super::{Estimate, NEW_LIST, Origin, UNBOUNDED};
use crate::structural::cel::syntax::{Expr, Literal, Node};
use crate::structural::cel::types::Type;

pub(super) struct Argument<'a, 's> {
    pub(super) node: &'a Node,
    pub(super) type_: &'a Type<'s>,
    pub(super) estimate: Estimate<'s>,
}

impl Argument<'_, '_> {
    fn size(&self) -> u64 {
        self.estimate.size()
    }

    fn is_text(&self) -> bool {
        matches!(self.type_, Type::String | Type::Bytes)
    }

    fn is_dyn(&self) -> bool {
        matches!(self.type_, Type::Dyn)
    }

    fn literal_count(&self) -> Option<u64> {
        let Expr::Literal(Literal::Int(count)) = self.node.expr else {
            return None;
        };
        Some(count.try_into().unwrap_or(0))
    }

    fn item_size(&self) -> u64 {
        let Origin::Schema(list) = self.estimate.origin else {
            return UNBOUNDED;
        };
        list.element().map_or(UNBOUNDED, |item| item.size_max())
    }
}

/// Calls that are not listed take constant time.
pub(super) fn estimate<'s>(function: &str, args: &[Argument<'_, 's>]) -> Estimate<'s> {
    let listed = [of_operator, of_text, of_list, of_kubernetes]
        .into_iter()
        .find_map(|of| of(function, args));
    listed.unwrap_or(Estimate::costing(1))
}

/// An argument of a dynamic type costs as much as the most expensive type that it could have.
fn of_operator<'s>(function: &str, args: &[Argument<'_, 's>]) -> Option<Estimate<'s>> {
    let on_text = |size: u64| {
        if args.iter().any(Argument::is_text) {
            Some(scan(size))
        } else {
            args.iter().all(Argument::is_dyn).then(|| scan(size).max(1))
        }
    };

    Some(match (function, args) {
        ("_+_", [a, b]) => {
            let size = a.size().saturating_add(b.size());
            let is_list = args.iter().any(|arg| matches!(arg.type_, Type::List(_)));
            let cost = on_text(size).or(is_list.then_some(1))?;
            Estimate {
                entries: a.estimate.entries_with(b.estimate),
                ..Estimate::sized(cost, size)
            }
        }
        ("_==_", [a, b])
            if matches!(a.type_, Type::Kubernetes(_)) && matches!(b.type_, Type::Kubernetes(_)) =>
        {
            Estimate::costing(match a.type_ {
                Type::Kubernetes("format") => scan(64),
                Type::Kubernetes("url") => scan(b.estimate.size.unwrap_or(1)),
                _ => 1,
            })
        }
        ("_==_" | "_!=_", [a, b]) => Estimate::costing(scan(a.size().min(b.size()))),
        ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) => {
            Estimate::costing(on_text(a.size().min(b.size()))?)
        }
        ("@in", [_, list]) if !matches!(list.type_, Type::Map(_)) => {
            Estimate::costing(list.size().max(list.is_dyn().into()))
        }
        ("dyn", [value]) => Estimate {
            cost: 1,
            origin: Origin::Computed,
            ..value.estimate
        },
        ("bytes", [text]) if !matches!(text.type_, Type::Bytes) => {
            // Upstream's product wraps around too.
            Estimate::sized(on_text(text.size())?, text.size().wrapping_mul(4))
        }
        ("string", [bytes]) if !matches!(bytes.type_, Type::String) => {
            Estimate::sized(on_text(bytes.size())?, bytes.size())
        }
        _ => return None,
    })
}

fn of_text<'s>(function: &str, args: &[Argument<'_, 's>]) -> Option<Estimate<'s>> {
    let (text, rest) = args.split_first()?;
    let size = text.size();
    let search = |pattern: &Argument<'_, 's>| {
        scan(size.saturating_add(1)).saturating_mul(scale(pattern.size(), 0.25))
    };

    Some(match (function, rest) {
        ("format", _) => Estimate::costing(scan(size)),
        ("startsWith" | "endsWith", [part]) => Estimate::costing(scan(part.size())),
        ("contains", [part]) => Estimate::costing(scan(size).saturating_mul(scan(part.size()))),
        ("matches", [pattern]) => Estimate::costing(search(pattern)),
        ("find" | "findAll", [pattern, ..]) => Estimate::sized(search(pattern), size),
        ("lowerAscii" | "upperAscii" | "substring" | "trim", _) => {
            Estimate::sized(scan(size), size)
        }
        ("strings.quote", []) => Estimate::sized(scan(size), size.wrapping_mul(2).wrapping_add(2)),
        ("split", [_, limit @ ..]) => {
            let limit = limit.first().and_then(|limit| match limit.node.expr {
                Expr::Literal(Literal::Int(limit)) => Some(limit.cast_unsigned()),
                _ => None,
            });
            Estimate::sized(scale(size, 0.2), limit.unwrap_or(size))
        }
        ("replace", [old, new, ..]) => {
            Estimate::sized(scale(size, 0.2), replaced_size(size, old, new.size()))
        }
        _ => return None,
    })
}

fn replaced_size(size: u64, old: &Argument<'_, '_>, new_size: u64) -> u64 {
    let old_size_min = if matches!(old.node.expr, Expr::Literal(_)) {
        old.size()
    } else {
        0
    };
    match old_size_min {
        0 => size
            .saturating_add(1)
            .saturating_mul(new_size)
            .saturating_add(size),
        _ if new_size <= old_size_min => size,
        _ => size.div_ceil(old_size_min).saturating_mul(new_size),
    }
}

fn of_list<'s>(function: &str, args: &[Argument<'_, 's>]) -> Option<Estimate<'s>> {
    let (list, rest) = args.split_first()?;
    let size = list.size();
    let item = if let Type::List(item) = list.type_ {
        Some(item.as_ref())
    } else {
        None
    };
    let pairs = |other: &Argument<'_, 's>, factor| {
        scale(size.saturating_mul(other.size()), factor).saturating_add(1)
    };

    Some(match (function, rest) {
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" | "includes", _) => {
            Estimate::costing(match item {
                Some(Type::String | Type::Bytes) => {
                    size.saturating_mul(scan(list.item_size()).saturating_add(1))
                }
                None if function != "includes" => scan(size),
                _ => size,
            })
        }
        ("join", separator) => {
            let items = item.map_or(0, |_| size.saturating_mul(list.item_size()));
            let gaps = separator.first().map_or(0, |separator| {
                separator.size().saturating_mul(size.saturating_sub(1))
            });
            let joined = items.saturating_add(gaps);
            Estimate::sized(scan(joined), joined)
        }
        ("sets.contains" | "sets.intersects", [other]) => Estimate::costing(pairs(other, 1.0)),
        ("sets.equivalent", [other]) => Estimate::costing(pairs(other, 2.0)),
        ("lists.range", []) => new_list(list.literal_count().unwrap_or(UNBOUNDED), 1.0),
        ("slice", [start, end]) => new_list(
            end.literal_count()
                .unwrap_or(size)
                .wrapping_sub(start.literal_count().unwrap_or(0)),
            1.0,
        ),
        ("reverse" | "flatten", []) => new_list(size, 1.0),
        ("flatten", [depth]) => new_list(size, depth.literal_count().unwrap_or(UNBOUNDED) as f64),
        ("distinct", []) => new_list(size.saturating_mul(size), 2.0),
        ("sort", []) => sort(size, item.unwrap_or(&Type::Dyn)),
        _ => return None,
    })
}

pub(super) fn sort<'s>(size: u64, key: &Type<'_>) -> Estimate<'s> {
    let factor = if matches!(key, Type::String | Type::Bytes | Type::Dyn) {
        2.1
    } else {
        2.0
    };
    new_list(size.saturating_mul(size), factor)
}

fn new_list<'s>(size: u64, cost_per_item: f64) -> Estimate<'s> {
    Estimate::sized(scale(size, cost_per_item), size).plus(NEW_LIST + 1)
}

fn of_kubernetes<'s>(function: &str, args: &[Argument<'_, 's>]) -> Option<Estimate<'s>> {
    let parse = |arg: &Argument<'_, 's>| {
        if matches!(arg.type_, Type::Kubernetes(_)) {
            0
        } else {
            scan(arg.size())
        }
    };

    Some(match (function, args) {
        ("url", [text]) => Estimate::sized(parse(text), text.size()),
        ("getScheme" | "getHostname" | "getHost" | "getPort" | "getQuery", [url]) => {
            Estimate::sized(1, url.size())
        }
        // Each byte may become `%XX`.
        ("getEscapedPath", [url]) => Estimate::sized(1, url.size().saturating_mul(3)),
        ("ip", [cidr]) if matches!(cidr.type_, Type::Kubernetes(_)) => Estimate::costing(1),
        (
            "ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver",
            [text, ..],
        ) => Estimate::costing(parse(text)),
        ("ip.isCanonical", [text]) => Estimate::costing(scale(text.size(), 0.2)),
        ("containsIP", [_, address]) => Estimate::costing(parse(address)).plus(4),
        ("containsCIDR", [_, network]) => Estimate::costing(parse(network)).plus(7),
        ("validate", [_, text]) => Estimate::costing(scale(parse(text), 32.0)),
        _ => return None,
    })
}

/// Reading text costs one unit per ten characters.
fn scan(size: u64) -> u64 {
    scale(size, 0.1)
}

/// Rounds up, and saturates.
fn scale(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}
