//! Finds out whether the link between machines carries packets of pods. Virtual networks of many
//! clouds silently drop addresses that they did not assign.

/// Silence of this many pod networks in a row, whose agents answer, is the link's fault. One may
/// have just started.
const SILENCES_MAX: u32 = 5;

/// What is known about the link of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    /// `silences`: how often a neighbour's agent has answered, but its pod network has not.
    Untested {
        silences: u32,
    },
    CarriesPods,
    DropsPods,
}

impl Link {
    /// The result of a test: whether a neighbour's agent can be reached, and whether its pod
    /// network answers ours.
    pub(crate) fn after(self, agent_answers: bool, pods_answer: bool) -> Self {
        match self {
            Self::Untested { .. } if pods_answer => Self::CarriesPods,
            Self::Untested { silences } if agent_answers && silences + 1 >= SILENCES_MAX => {
                Self::DropsPods
            }
            Self::Untested { silences } if agent_answers => Self::Untested {
                silences: silences + 1,
            },
            known => known,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_silence_of_running_neighbours_condemns_a_link() {
        // a: the agent answers; p: pods do as well; -: nobody does.
        for (tests, expected) in [
            ("", Link::Untested { silences: 0 }),
            ("--------", Link::Untested { silences: 0 }),
            ("a-a", Link::Untested { silences: 2 }),
            ("aaaap", Link::CarriesPods),
            ("paaaaaaaa", Link::CarriesPods),
            ("aa-aaa", Link::DropsPods),
            ("aaaaap", Link::DropsPods),
        ] {
            let test = |link: Link, test| link.after(test != '-', test == 'p');
            assert_eq!(
                tests.chars().fold(Link::Untested { silences: 0 }, test),
                expected,
                "{tests}"
            );
        }
    }
}
