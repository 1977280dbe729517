//! Why a server does not answer, and which remedies are safe for that reason. Pure.
//!
//! `kontiki recover` and `kontiki member remove` cannot be undone. Silence alone does not justify
//! them: the fault may be on the machine that asks.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Silence {
    /// The server's machine says that nothing listens.
    Stopped,
    /// The server accepts a connection, and then says nothing.
    Hung,
    /// One side finds the other's certificate expired, or not valid yet.
    Clock,
    /// What answers at its address is not this member, or does not know this machine.
    Foreign,
    /// The server's machine is off, or the network between here and there is broken.
    #[serde(other)]
    Unreachable,
}

const RUNBOOK: &str = "if they are lost for good, follow the runbook \"Most servers are down\"";

impl Silence {
    /// Classifies a connection that was accepted and has then failed with this message. The HTTP
    /// client buries rustls' error in I/O errors, whose sources skip it.
    pub fn of_failure(message: &str) -> Self {
        let of_validity = ["not valid yet", "NotValidYet", "expired", "Expired"];
        if of_validity.iter().any(|words| message.contains(words)) {
            Self::Clock
        } else {
            Self::Foreign
        }
    }

    /// `removal` is the command that removes the server, if the cluster can do that.
    pub fn remedy(self, removal: Option<&str>) -> String {
        let (remedy, may_be_lost) = match self {
            Self::Stopped => ("start it", true),
            Self::Unreachable => ("start it, or mend the network", true),
            Self::Foreign => ("start it at that address, or read its log", true),
            Self::Hung => (
                "run `kontiki check` there: it may be frozen, or large packets may be lost",
                false,
            ),
            Self::Clock => (
                "compare `date` here and there, and correct the clock; if both are right, restart the server here",
                false,
            ),
        };
        match removal {
            Some(removal) if may_be_lost => format!("{remedy}; if it is lost, run {removal}"),
            _ => remedy.to_owned(),
        }
    }
}

/// For a cluster of so many voters, of which these are too many to leave a quorum.
pub fn remedy_without_quorum(silent: &[Silence], voters: usize) -> String {
    let stopped = silent.iter().filter(|it| **it == Silence::Stopped).count();
    let may_have_quorum_elsewhere = voters - stopped > voters / 2;

    if silent.contains(&Silence::Clock) || silent.contains(&Silence::Hung) {
        "run `kontiki status` on the others, which may be fine, and mend the servers below"
            .to_owned()
    } else if may_have_quorum_elsewhere {
        format!(
            "start the others, or run `kontiki status` there: this server alone may be cut off; {RUNBOOK}"
        )
    } else {
        "start the others; if they are lost for good, run `kontiki recover`".to_owned()
    }
}
