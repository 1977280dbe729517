//! The flags of `kontiki up`: those of the server and of the node agent, each handed on to its
//! owner.

use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches, value_parser};
use kontiki_admin::layout::{AGENT, SERVER, UP_DIR};
use kontiki_control::join::client::API_PORT;

use crate::commands::run::{node_agent, server};

/// The flags that `--help` shows, and not only `--help-all`.
const COMMON: [&str; 18] = [
    "join",
    "token",
    "token-file",
    "config",
    "data-dir",
    "name",
    "address",
    "advertise-name",
    "api-address",
    "tls-san",
    "manifests",
    "pod-network",
    "service-network",
    "backup-interval",
    "node-labels",
    "log-level",
    "help",
    "help-all",
];
/// Flags of both that mean the same. The others of both are the server's.
const SHARED: [&str; 2] = ["address", "no-upgrade"];
/// Flags of the parts that make no sense here.
const LEFT_OUT: [&str; 5] = [
    "data-dir",
    "config-file",
    "end-with-parent",
    "only-remove-pods",
    "part-of-up",
];
/// Not handed on as they are: the file is already expanded, and other users can read command lines.
const KEPT: [&str; 2] = ["config", "token"];

#[derive(Clone)]
pub struct Arguments {
    pub(super) data_dir: PathBuf,
    pub(super) log_level: String,
    pub(super) kubeconfig: Option<PathBuf>,
    /// For the server.
    pub(super) token: Option<OsString>,
    /// The URL of the API server, from this machine.
    pub(super) local_url: String,
    pub(super) server: Vec<OsString>,
    pub(super) agent: Vec<OsString>,
}

/// The flags of the server, and the further ones of the agent.
fn flags_of_parts() -> (Vec<Arg>, Vec<Arg>) {
    let of = |command: Command| {
        command
            .get_arguments()
            .filter(|flag| !LEFT_OUT.contains(&name(flag)))
            .cloned()
            .collect::<Vec<_>>()
    };
    let server = of(server::Arguments::augment_args(Command::new(SERVER)));
    let mut agent = of(node_agent::Arguments::augment_args(Command::new(AGENT)));
    agent.retain(|flag| server.iter().all(|other| name(other) != name(flag)));
    (server, agent)
}

fn name(flag: &Arg) -> &str {
    flag.get_long().unwrap_or_default()
}

impl Args for Arguments {
    fn augment_args(command: Command) -> Command {
        let data_dir = Arg::new("data-dir")
            .long("data-dir")
            .value_name("DIR")
            .value_parser(value_parser!(PathBuf));
        let data_dir = data_dir
            .default_value(UP_DIR)
            .help("Parent of the directories `server` and `node-agent`");

        let (server, agent) = flags_of_parts();
        let agent = agent.into_iter().map(|flag| flag.help_heading("Node"));
        let all = server.into_iter().chain(agent).map(|flag| {
            let is_common = COMMON.contains(&name(&flag));
            flag.hide_short_help(!is_common)
                .display_order(usize::from(!is_common))
        });
        command.arg(data_dir.display_order(0)).args(all)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Arguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let first = |id: &str| {
            matches
                .get_raw(id)
                .and_then(|mut values| values.next())
                .map(ToOwned::to_owned)
        };
        let data_dir = PathBuf::from(first("data-dir").unwrap_or_else(|| UP_DIR.into()));
        let log_level = match matches.get_one::<String>("log-level") {
            Some(level) => level.clone(),
            None => "info".to_owned(),
        };
        let local_url = local_url(matches.get_one::<SocketAddr>("api_listen").copied());
        let (servers, agents) = flags_of_parts();
        let given = |flag: &Arg| words(flag, matches);

        let mut server = vec![
            word("data-dir", data_dir.join(SERVER).as_os_str()),
            "--part-of-up".into(),
        ];
        server.extend(
            servers
                .iter()
                .filter(|flag| !KEPT.contains(&name(flag)))
                .flat_map(given),
        );

        let mut agent = vec![
            word("data-dir", data_dir.join(AGENT).as_os_str()),
            word("join", local_url.as_ref()),
        ];
        agent.push(word("log-level", log_level.as_ref()));
        agent.extend(
            servers
                .iter()
                .filter(|flag| SHARED.contains(&name(flag)))
                .chain(&agents)
                .flat_map(given),
        );
        if let (None, Some(name)) = (first("node_name"), first("name")) {
            agent.push(word("node-name", &name));
        }

        let kubeconfig = first("kubeconfig").map(PathBuf::from);
        Ok(Self {
            data_dir,
            log_level,
            kubeconfig,
            token: first("token"),
            local_url,
            server,
            agent,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn local_url(listen: Option<SocketAddr>) -> String {
    let address = match listen {
        Some(listen) if !listen.ip().is_unspecified() => listen,
        _ => (
            Ipv4Addr::LOCALHOST,
            listen.map_or(API_PORT, |listen| listen.port()),
        )
            .into(),
    };
    format!("https://{address}")
}

/// The flag as it was given, if it was.
fn words(flag: &Arg, matches: &ArgMatches) -> Vec<OsString> {
    let id = flag.get_id().as_str();
    if matches.value_source(id) != Some(ValueSource::CommandLine) {
        return Vec::new();
    }
    if !flag.get_action().takes_values() {
        return vec![format!("--{}", name(flag)).into()];
    }
    matches
        .get_raw(id)
        .into_iter()
        .flatten()
        .map(|value| word(name(flag), value))
        .collect()
}

fn word(flag: &str, value: &OsStr) -> OsString {
    OsString::from_iter([format!("--{flag}=").as_ref(), value])
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn each_flag_reaches_its_owner_and_the_token_no_command_line() {
        let line = "kontiki up --data-dir /d --name a --join https://b --token K1 --address 10.0.0.1 --no-ingress \
                    --pre-vote --node-labels x=1,y=2 --api-listen 0.0.0.0:7443 --pod-max-pids -1";
        let crate::Command::Up(up) = crate::Arguments::parse_from(line.split_whitespace()).command
        else {
            panic!()
        };
        let text = |words: &[OsString]| words.join(" ".as_ref()).into_string().unwrap();
        let server = "--data-dir=/d/server --part-of-up --join=https://b --address=10.0.0.1 --name=a --pre-vote=true \
                      --api-listen=0.0.0.0:7443";
        let agent = "--data-dir=/d/node-agent --join=https://127.0.0.1:7443 --log-level=info --address=10.0.0.1 \
                     --no-ingress --node-labels=x=1 --node-labels=y=2 --pod-max-pids=-1 --node-name=a";
        assert_eq!([text(&up.server), text(&up.agent)], [server, agent]);
        assert_eq!(up.token.unwrap(), "K1");

        for (part, flags) in [(SERVER, up.server), (AGENT, up.agent)] {
            crate::Arguments::try_parse_from([vec!["kontiki".into(), part.into()], flags].concat())
                .map(drop)
                .unwrap();
        }
    }
}
