//! Each workload as a tree down to its pods.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use kontiki_admin::api;
use kontiki_control::history::Subject;
use maud::{Html, html};

use super::parts::{badge, bar, empty, failure, link, pager, search_link, select};
use super::{Listing, Screen, history};
use crate::item::{Health, Item, Kind};

const TREES_PER_PAGE: usize = 25;
/// Of all trees on a page together, and at least so many of each owner. The worst come first.
const CHILDREN_MAX: usize = 200;
const CHILDREN_MIN: usize = 8;
const ORDERS: [(&str, &str); 4] = [
    ("", "Worst first"),
    ("name", "By name"),
    ("age", "Newest first"),
    ("restarts", "Most restarts"),
];

/// One of the [`ORDERS`].
#[derive(Clone, Copy)]
enum Order {
    Worst,
    Name,
    Newest,
    Restarts,
}

impl Order {
    fn of(parameter: &str) -> Self {
        match parameter {
            "name" => Self::Name,
            "age" => Self::Newest,
            "restarts" => Self::Restarts,
            _ => Self::Worst,
        }
    }
}

struct Forest<'a> {
    screen: &'a Screen<'a>,
    /// The children, by the uid of their owner.
    children: HashMap<&'a str, Vec<&'a Item>>,
    /// The words are in lower case.
    words: Vec<String>,
    children_max: usize,
}

pub(super) fn page(screen: &Screen<'_>) -> Html {
    let caches = screen.app.caches();
    let listing: Listing = screen.query();
    let namespace = listing.namespace.as_str();
    let query = listing.search.as_str();
    let sort = listing.sort.as_str();
    let page = listing.page();

    let all = || caches.workloads().chain(caches.pods().items.values());
    let owners: HashMap<&str, u8> = caches
        .workloads()
        .map(|item| (&*item.uid, level(item)))
        .collect();

    let words = query.split_whitespace().map(str::to_lowercase).collect();
    let mut forest = Forest {
        screen,
        children: HashMap::new(),
        words,
        children_max: 0,
    };
    let mut roots = Vec::new();
    for item in all().filter(|item| namespace.is_empty() || item.namespace == namespace) {
        match item
            .owner
            .as_deref()
            .filter(|owner| owners.get(owner).is_some_and(|above| *above < level(item)))
        {
            Some(owner) => forest.children.entry(owner).or_default().push(item),
            None => roots.push(item),
        }
    }

    roots.retain(|root| forest.has_match(root));
    let order = Order::of(sort);
    roots.sort_by_cached_key(|root| (forest.rank(root, order), &root.namespace, &root.name));

    let last = roots.len().div_ceil(TREES_PER_PAGE).max(1);
    let number = page.min(last);
    let shown = roots
        .chunks(TREES_PER_PAGE)
        .nth(number - 1)
        .unwrap_or_default();
    forest.children_max = (CHILDREN_MAX / shown.len().max(1)).max(CHILDREN_MIN);

    let namespaces: BTreeSet<_> = all()
        .map(|item| (&*item.namespace, &*item.namespace))
        .collect();
    let namespaces: Vec<_> = [("", "All namespaces")]
        .into_iter()
        .chain(namespaces)
        .collect();
    let to_page = |page: &str| {
        api::with_query(
            "/workloads",
            &[
                ("namespace", namespace),
                ("q", query),
                ("sort", sort),
                ("page", page),
            ],
        )
    };

    html! {
        h1 { "Workloads" }
        form #filter role="search" {
            input type="search" name="q" value=(query) placeholder="Name, image, node or status"
                aria-label="Search" aria-keyshortcuts="/";
            (select("namespace", "Namespace", namespace, &namespaces))
            (select("sort", "Order", sort, &ORDERS))
        }
        @if caches.pods().is_narrowed {
            p #narrowed .notice.done { "Your kubeconfig shows only the namespace " (screen.app.namespace) "." }
        }
        section #trees aria-label="Workloads" {
            @for root in shown { article.card.tree id=(root.uid) { (forest.root(root)) } }
            @if shown.is_empty() { @match &caches.pods().state {
                _ if caches.is_loading() => (screen.loading()),
                Some(Err(why)) => (failure(why)),
                _ if !query.is_empty() || !namespace.is_empty() => (empty("No workload or pod matches.")),
                _ => p.empty { "Nothing runs yet. Try " code { "kubectl create deployment web --image=nginx" } },
            } }
        }
        (pager(number, last, to_page))
    }
}

/// Owner references can form chains and cycles; a tree goes only down these levels.
fn level(item: &Item) -> u8 {
    match item.kind {
        Kind::Pod => 2,
        Kind::ReplicaSet | Kind::Job => 1,
        Kind::Node | Kind::Deployment | Kind::StatefulSet | Kind::DaemonSet | Kind::CronJob => 0,
    }
}

impl Forest<'_> {
    fn below(&self, item: &Item) -> &[&Item] {
        self.children.get(&*item.uid).map_or(&[], Vec::as_slice)
    }

    fn matches(&self, item: &Item) -> bool {
        let fields = [
            item.kind.name(),
            &item.namespace,
            &item.name,
            &item.images,
            &item.node,
            &item.status,
        ];
        self.words.iter().all(|word| {
            fields
                .iter()
                .any(|field| field.to_lowercase().contains(word))
        })
    }

    fn has_match(&self, item: &Item) -> bool {
        self.matches(item) || self.below(item).iter().any(|child| self.has_match(child))
    }

    fn has_trouble(&self, item: &Item) -> bool {
        item.health == Health::Bad || self.below(item).iter().any(|child| self.has_trouble(child))
    }

    fn restarts(&self, item: &Item) -> i64 {
        let below = self.below(item).iter().map(|child| self.restarts(child));
        below.fold(item.restarts, i64::saturating_add)
    }

    /// The tree with the lowest rank comes first.
    fn rank(&self, root: &Item, order: Order) -> i64 {
        match order {
            Order::Worst => i64::from(!self.has_trouble(root)),
            Order::Name => 0,
            Order::Newest => -root.created.as_second(),
            Order::Restarts => -self.restarts(root),
        }
    }

    fn root(&self, root: &Item) -> Html {
        let subject = Subject {
            resource: root.kind.name().to_lowercase(),
            namespace: root.namespace.clone(),
            name: root.name.clone(),
        };
        html! {
            div.row {
                span.kind { (root.kind.name()) }
                h2 {
                    span.quiet { (root.namespace) "/" }
                    a href=(link(root)) { (root.name) }
                }
                (badge(root.health, &root.status))
                @if root.kind == Kind::Pod {
                    span.quiet { (root.node) }
                } @else if root.kind != Kind::CronJob {
                    (progress(root))
                }
                a.end href=(history::link(&subject)) { "History" }
            }
            @if !root.message.is_empty() { p.quiet { (root.message) } }
            (self.branches(root, self.matches(root)))
        }
    }

    /// Below a match, everything is shown.
    fn branches(&self, owner: &Item, is_matched: bool) -> Html {
        let is_retired = |child: &Item| {
            child.kind == Kind::ReplicaSet && child.wanted == 0 && self.below(child).is_empty()
        };
        let mut children: Vec<_> = self
            .below(owner)
            .iter()
            .filter(|child| !is_retired(child) && (is_matched || self.has_match(child)))
            .collect();
        children.sort_by_key(|child| (child.health != Health::Bad, Reverse(child.created)));

        html! { @if !children.is_empty() { ul {
            @for child in children.iter().take(self.children_max) { li id=(child.uid) {
                div.row {
                    @if child.kind == Kind::Pod {
                        a href=(link(child)) { (child.name) }
                        (badge(child.health, &child.status))
                        span.quiet { (child.node) }
                        @if child.restarts > 0 { span.quiet { "restarts: " (child.restarts) } }
                    } @else {
                        span.kind { (child.kind.name()) } a href=(link(child)) { (child.name) }
                        (progress(child)) span.quiet { (child.images) }
                    }
                    span.quiet.end { (self.screen.age(child.created)) }
                }
                (self.branches(child, is_matched || self.matches(child)))
            } }
            @if children.len() > self.children_max { li { div.row {
                a href=(search_link(&owner.namespace, &owner.name)) {
                    "and " (children.len() - self.children_max) " more"
                }
            } } }
        } } }
    }
}

fn progress(item: &Item) -> Html {
    html! { (bar(item.health, item.ready, item.wanted)) span { (item.ready) "/" (item.wanted) } }
}
