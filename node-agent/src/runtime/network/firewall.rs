//! Finds the chains of nf_tables that drop packets of pods, and says how to open them.
//!
//! The agent does not change them: firewalld owns its table, and a ruleset written by hand is the
//! administrator's policy.

use std::collections::BTreeMap;
use std::io;

use kontiki_rules::network::Family;
use kontiki_rules::text::escaped;

use super::iptables::{Backend, Filter};
use crate::runtime::network::netlink::{Encoder, find, text};
use crate::runtime::network::nftables::{Socket, TABLE_NAME, list, netfilter_message};

// From linux/netfilter/nf_tables.h.
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: [u16; 2] = [4, 1];
const CHAIN_POLICY: u16 = 5;

const FAMILIES: [(i32, &str); 3] = [
    (libc::NFPROTO_INET, "inet"),
    (libc::NFPROTO_IPV4, "ip"),
    (libc::NFPROTO_IPV6, "ip6"),
];
const FIREWALLD: &str = "firewalld";

/// A chain that sees the packets that the machine forwards or receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BaseChain {
    /// The family's number, and its name in `nft`.
    family: (i32, &'static str),
    table: String,
    name: String,
    is_input: bool,
    has_drop_policy: bool,
}

impl BaseChain {
    /// The table of iptables that it belongs to.
    pub(crate) fn filter(&self) -> Option<Filter> {
        let family = match self.family.0 {
            libc::NFPROTO_IPV4 => Family::V4,
            libc::NFPROTO_IPV6 => Family::V6,
            _ => return None,
        };
        let is_built_in =
            self.table == "filter" && ["INPUT", "FORWARD"].contains(&self.name.as_str());
        is_built_in.then_some(Filter {
            family,
            backend: Backend::NfTables,
        })
    }

    pub(crate) fn is_of_firewalld(&self) -> bool {
        self.table == FIREWALLD
    }

    pub(crate) fn sees(&self, families: &[Family]) -> bool {
        self.family.0 != libc::NFPROTO_IPV6 || families.contains(&Family::V6)
    }

    /// The commands that let packets of a bridge pass.
    fn opening(&self, bridge: &str) -> Vec<String> {
        if self.is_of_firewalld() {
            let zone = format!("--zone=trusted --add-interface={bridge}");
            let policy = [
                "--add-ingress-zone=ANY",
                "--add-egress-zone=trusted",
                "--set-target=ACCEPT",
            ];
            let policy = policy.map(|setting| format!("--policy=pods {setting}"));
            let settings = [zone, "--new-policy=pods".to_owned()]
                .into_iter()
                .chain(policy);
            let permanent = settings.map(|setting| format!("firewall-cmd --permanent {setting}"));
            return permanent
                .chain(["firewall-cmd --reload".to_owned()])
                .collect();
        }

        let matches = if self.is_input {
            vec![format!("iifname {bridge} ct status dnat")]
        } else {
            vec![
                format!("iifname {bridge}"),
                format!("oifname {bridge}"),
                "ct status dnat".to_owned(),
            ]
        };

        let chain = format!(
            "{} {} {}",
            self.family.1,
            escaped(&self.table),
            escaped(&self.name)
        );
        matches
            .into_iter()
            .map(|matches| format!("nft insert rule {chain} {matches} accept"))
            .collect()
    }
}

pub(crate) fn base_chains() -> io::Result<Vec<BaseChain>> {
    let socket = Socket::open()?;
    let mut chains = Vec::new();
    for family in FAMILIES {
        list(
            &socket,
            &dump(libc::NFT_MSG_GETCHAIN, family.0).finish(1),
            |chain| chains.extend(parse(family, chain)),
        )?;
    }
    Ok(chains)
}

fn dump(kind: i32, family: i32) -> Encoder {
    netfilter_message(
        libc::NFNL_SUBSYS_NFTABLES << 8 | kind,
        libc::NLM_F_DUMP,
        family,
        0,
    )
}

fn parse(family: (i32, &'static str), chain: &[u8]) -> Option<BaseChain> {
    let number = |path: &[u16]| Some(i32::from_be_bytes(find(chain, path)?.try_into().ok()?));
    let hook = number(&CHAIN_HOOK)
        .filter(|hook| [libc::NF_INET_LOCAL_IN, libc::NF_INET_FORWARD].contains(hook))?;
    Some(BaseChain {
        family,
        table: text(find(chain, &[TABLE_NAME])?),
        name: text(find(chain, &[CHAIN_NAME])?),
        is_input: hook == libc::NF_INET_LOCAL_IN,
        has_drop_policy: number(&[CHAIN_POLICY]) == Some(libc::NF_DROP),
    })
}

/// Whether any rule of a chain's table names an interface. Then its author has thought of the pods.
fn names_interface(chain: &BaseChain, interface: &str) -> io::Result<bool> {
    let mut request = dump(libc::NFT_MSG_GETRULE, chain.family.0);
    request.string(TABLE_NAME, &chain.table);

    let name = format!("{interface}\0");
    let mut is_named = false;
    list(&Socket::open()?, &request.finish(1), |rule| {
        is_named |= rule
            .windows(name.len())
            .any(|bytes| bytes == name.as_bytes());
    })?;
    Ok(is_named)
}

/// Says which of these chains drop packets of a bridge's pods, and how to change that.
pub(crate) fn obstacle(chains: &[BaseChain], bridge: &str) -> io::Result<Option<String>> {
    let mut commands = BTreeMap::<String, Vec<String>>::new();
    // firewalld rejects with a last rule.
    for chain in chains
        .iter()
        .filter(|chain| chain.has_drop_policy || chain.is_of_firewalld())
    {
        if !names_interface(chain, bridge)? {
            let of_table = commands
                .entry(format!("{} {}", chain.family.1, escaped(&chain.table)))
                .or_default();
            let opening = chain.opening(bridge);
            // All chains of firewalld give the same commands, which are listed once.
            if *of_table != opening {
                of_table.extend(opening);
            }
        }
    }

    let sentence = |(table, commands): (String, Vec<String>)| {
        format!(
            "the firewall's table {table} blocks by default, and has no rule for {bridge}. Run: {}",
            commands.join("; ")
        )
    };
    Ok(Some(
        commands
            .into_iter()
            .map(sentence)
            .collect::<Vec<_>>()
            .join(". Also, "),
    )
    .filter(|text| !text.is_empty()))
}
