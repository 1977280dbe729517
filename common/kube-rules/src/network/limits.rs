//! Limits on objects that every node turns into kernel rules, sockets or requests.
//!
//! The API server refuses an object past a limit. Each constant says what nodes do with one that was stored earlier.

/// Rules of a NetworkPolicy, in both directions. Each may need a set of all pods. With more, it allows nothing.
pub const POLICY_RULES_MAX: usize = 500;
/// Peers, ports and `except` blocks of a NetworkPolicy. Each is at most one kernel rule. With more, it allows nothing.
pub const POLICY_ENTRIES_MAX: usize = 20_000;

/// Ports of a Service, times the number of its addresses. With more, only its cluster IP and node ports are routed, and
/// with more ports than this, nothing is.
pub const SERVICE_FRONTENDS_MAX: usize = 10_000;
/// Ports of a load balancer, times its `loadBalancerSourceRanges`. With more, it admits no client.
pub const SERVICE_SOURCES_MAX: usize = 50_000;
/// Ports of a node's own addresses that one Service or pod may have. Each takes a descriptor. More are not served.
pub const HELD_PORTS_MAX: usize = 1000;

/// `tls` entries of an Ingress. Every node polls the Secret of each. Further ones are ignored.
pub const INGRESS_CERTIFICATES_MAX: usize = 1000;
