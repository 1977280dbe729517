//! What a user needs to know of a cluster that is ready, as text or JSON.

use std::path::PathBuf;

use kontiki_admin::text::print;
use kontiki_output::{Style, guarded, print_styled};
use serde::{Deserialize, Serialize};

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    Text,
    Json,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Ready {
    pub kubeconfig: PathBuf,
    pub context: String,
    pub endpoints: Vec<String>,
    pub etcdctl: Etcdctl,
    pub servers: Vec<Process>,
    pub agents: Vec<Process>,
    pub ingress: Option<Ingress>,
    pub ui: String,
    pub logs: PathBuf,
    pub ready_ms: u64,
    /// What this cluster lacks.
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Etcdctl {
    pub environment: PathBuf,
    pub cacert: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Process {
    pub name: String,
    pub pid: u32,
    /// `running`, `killed`, `paused` or `partitioned`.
    pub state: String,
    /// Further faults, such as `delay 100ms`.
    #[serde(default)]
    pub impairments: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_url: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    pub arguments: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Ingress {
    pub http: String,
    pub https: String,
}

impl Ready {
    /// `kubectl` is how to call it for this cluster, and `last` the text's last line.
    pub fn print(&self, output: Output, kubectl: &str, last: &str) {
        self.print_notes();
        match output {
            Output::Json => print(format_args!("{}\n", serde_json::json!(self))),
            Output::Text => print_styled(
                format_args!("{}\n{last}\n", self.lines(kubectl).join("\n")),
                |line| match line.get(..6) {
                    Some("Try:  " | "      ") => Style::Bold,
                    _ => Style::Plain,
                },
            ),
        }
    }

    pub fn print_notes(&self) {
        self.notes.iter().for_each(say);
    }

    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.servers.iter().chain(&self.agents)
    }

    /// Such as `node-1 paused`.
    pub fn faults(&self) -> Vec<String> {
        let faults = self.processes().flat_map(|process| {
            let state = (process.state != "running").then_some(&process.state);
            let all = state.into_iter().chain(&process.impairments);
            all.map(|fault| format!("{} {fault}", process.name))
        });
        faults.collect()
    }

    fn lines(&self, kubectl: &str) -> Vec<String> {
        let counted = |processes: &[Process], noun: &str| match processes.len() {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        let servers = counted(&self.servers, "server");
        let agents = counted(&self.agents, "node agent");
        let took_s = self.ready_ms as f64 / 1e3;
        let mut lines = vec![
            format!("{servers} and {agents} are ready after {took_s:.1} s.\n"),
            format!("  web view    {}", self.ui),
            format!("  kubeconfig  {}", self.kubeconfig.display()),
            format!("  etcd        {}", self.endpoints.join(",")),
        ];
        lines.extend(
            self.ingress
                .iter()
                .map(|urls| format!("  ingresses   {} and {}", urls.http, urls.https)),
        );
        lines.push(format!("  logs        {}", self.logs.display()));
        lines.extend(
            self.processes()
                .map(|process| format!("  {:<11} pid {}", process.name, process.pid)),
        );

        let etcdctl = self.etcdctl.environment.display();
        lines.push(format!("\nTry:  {kubectl} get nodes -o wide"));
        lines.push(format!("      . {etcdctl}; etcdctl endpoint status"));
        lines
    }
}

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic once the terminal is closed.
pub fn say(message: impl std::fmt::Display) {
    let _ = std::io::Write::write_fmt(
        &mut std::io::stderr(),
        format_args!("kontiki: {}\n", guarded(message)),
    );
}
