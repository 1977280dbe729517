//! The list of commands in `kontiki --help`. clap cannot group subcommands.

use clap::builder::StyledStr;

type Entry = (&'static str, &'static str);

const GROUPS: [(&str, &[Entry]); 5] = [
    (
        "Start a cluster",
        &[
            ("up", "Run a server and a node on this machine. Start here"),
            (
                "dev",
                "Run whole clusters on this machine, also without root",
            ),
            ("check", "See whether this machine can run a cluster"),
            ("import", "Move in from kubeadm, k3s or any other cluster"),
            ("token", "Manage the tokens with which machines join"),
        ],
    ),
    (
        "Use it",
        &[
            ("kubeconfig", "Create, list and revoke kubeconfigs"),
            ("proxy", "Give kubectl one address that fails over"),
            ("ui", "Open the web view"),
            ("image", "Manage a node's images"),
            ("plan", "Show what applying a manifest would do"),
            ("history", "Show who changed what"),
            ("undo", "Give an object an earlier version again"),
            ("why", "Explain where a pod can run"),
            ("trace", "Show where the time of a pod's start went"),
        ],
    ),
    (
        "Keep it running",
        &[
            (
                "status",
                "Show the cluster's problems, and the fix for each",
            ),
            ("backup", "Save, list, verify, restore and export backups"),
            ("member", "List and remove servers"),
            ("upgrade", "Take a new release through the cluster"),
            ("volume", "Move a local volume to another node"),
            ("rotate", "Replace the cluster's keys"),
            ("recover", "Go on with one server after the quorum is lost"),
            (
                "reset",
                "Remove Kontiki's pods, rules and data from this machine",
            ),
            ("bench", "Benchmark a cluster, or test its fail-over"),
        ],
    ),
    (
        "Run one part",
        &[
            ("server", "The store and the control plane, without pods"),
            ("node-agent", "Pods only"),
            ("store", "The store alone, with etcd's flags"),
            ("control", "The control plane alone, on any etcd"),
        ],
    ),
    (
        "Other",
        &[
            (
                "snapshot",
                "Save, inspect and restore snapshots of the store",
            ),
            ("completion", "Print the completion script of a shell"),
        ],
    ),
];

/// Stands in for clap's template of the program's own help.
pub fn template() -> StyledStr {
    let styles = clap::builder::Styles::default();
    let heading = styles.get_header();
    let literal = styles.get_literal();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, entries) in GROUPS {
        template += &format!("\n{heading}{title}:{heading:#}\n");
        for (name, summary) in entries {
            template += &format!("  {literal}{name:<12}{literal:#}{summary}\n");
        }
    }
    template += &format!("\n{heading}Options:{heading:#}\n{{options}}\n\n");
    template += "`kontiki help COMMAND` says more about each.\n";
    template.into()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_help_lists_every_visible_command_once() {
        let mut program = crate::Arguments::command();
        let help = program.render_help().to_string();

        let visible = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set() && command.get_name() != "help");
        let mut visible = Vec::from_iter(visible.map(clap::Command::get_name));
        let mut listed = Vec::from_iter(
            GROUPS
                .iter()
                .flat_map(|(_, entries)| *entries)
                .map(|(name, _)| *name),
        );
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
        assert!(
            help.contains("Start a cluster:\n  up          Run a server"),
            "{help}"
        );
    }
}
