//! Limits on objects that every node turns into kernel rules, sockets or requests.
//!
//! The API server refuses an object past a limit. Each constant says what nodes do with one that
//! was stored earlier.

/// Rules of a NetworkPolicy, in both directions. Each may need a set of all pods. With more, it
/// allows nothing.
pub const POLICY_RULES_MAX: usize = 500;
/// Peers, ports and `except` blocks of a NetworkPolicy. Each is at most one kernel rule. With more,
/// it allows nothing.
pub const POLICY_ENTRIES_MAX: usize = 20_000;

/// Ports of a Service, times the number of its addresses. With more, only its cluster IP and node
/// ports are routed, and with more ports than this, nothing is.
pub const SERVICE_FRONTENDS_MAX: usize = 10_000;
/// Ports of a load balancer, times its `loadBalancerSourceRanges`. With more, it admits no client.
pub const SERVICE_SOURCES_MAX: usize = 50_000;
/// Ports of a node's own addresses that one Service or pod may have. Each takes a descriptor. More
/// are not served.
pub const HELD_PORTS_MAX: usize = 1000;
/// How long a port, an address or a host stays with its owner after the last use.
pub const OWNER_GRACE_MINUTES: u32 = 10;
/// Bytes of the table of owners in a Node. Further entries are known only to the running agent.
pub const PUBLISHED_OWNERS_MAX: usize = 32 << 10;
/// Hosts that Ingresses name now fill the table only up to this size, since every Node repeats them.
/// A further one is written when its Ingress has gone, and until then admission does not guard it.
pub const PUBLISHED_HOSTS_MAX: usize = 8 << 10;

/// `tls` entries of an Ingress. Every node polls the Secret of each. Further ones are ignored.
pub const INGRESS_CERTIFICATES_MAX: usize = 1000;

// An Ingress past one of the following gets a warning, and is stored.

/// Paths of an Ingress that may be regular expressions. Further ones are not served.
pub const INGRESS_PATTERNS_MAX: usize = 256;
/// Bytes of a path's compiled regular expression, and of its cache. A larger one is not served.
pub const INGRESS_PATTERN_SIZE_MAX: usize = 64 << 10;
/// Bytes of such a path, which bound the work before its compiled size is known. A longer one is
/// not served.
pub const INGRESS_PATTERN_LENGTH_MAX: usize = 2048;
/// Bytes of a URL or header in an annotation. A longer one is invalid.
pub const INGRESS_TEMPLATE_SIZE_MAX: usize = 4096;
/// Variables in it, each of which may expand to a client's whole URL. With more, it is invalid.
pub const INGRESS_VARIABLES_MAX: usize = 16;
/// Headers in `auth-response-headers`, and in `auth-snippet`. With more, the Ingress is not served.
pub const INGRESS_AUTH_HEADERS_MAX: usize = 32;
