//! The list of known differences, which pins Kontiki's answer in each case.
//!
//! A heading gives the reason for the cases below it. Each case is followed by its differing lines,
//! which are indented.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::differences::Difference;

const NO_REASON: &str = "not looked at yet";
/// Only a reason that begins so excuses another status code.
const FIXED_UPSTREAM: &str = "another status code, as in Kubernetes 1.38";
const INDENT: &str = "    ";
/// How many differences a failure shows.
const SHOWN_MAX: usize = 20;

pub struct Known {
    cases: BTreeMap<String, Pinned>,
}

struct Pinned {
    reason: String,
    lines: Vec<String>,
}

impl Known {
    pub fn parse(text: &str) -> Self {
        let mut reason = NO_REASON;
        let mut cases: Vec<(String, Pinned)> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(heading) = line.strip_prefix("# ") {
                reason = heading;
            } else if let Some(line) = line.strip_prefix(INDENT) {
                let (_, pinned) = cases.last_mut().expect("a case comes before its lines");
                pinned.lines.push(line.to_owned());
            } else {
                let pinned = Pinned {
                    reason: reason.to_owned(),
                    lines: Vec::new(),
                };
                cases.push((line.to_owned(), pinned));
            }
        }

        Self {
            cases: cases.into_iter().collect(),
        }
    }

    /// What keeps `found` from being exactly the known differences, or nothing. `filter` is the
    /// part of file names that was asked for.
    fn objections(&self, found: &[Difference], filter: Option<&str>) -> Vec<String> {
        let is_asked = |case: &str| {
            let file = case.split(": ").next().unwrap_or_default();
            file.contains(filter.unwrap_or_default())
        };
        let gone = self
            .cases
            .keys()
            .filter(|case| is_asked(case) && found.iter().all(|it| it.case != **case))
            .map(|case| format!("a known difference is gone: {case}\n"));

        let objections = found.iter().filter_map(|it| self.objection(it));
        objections.chain(gone).collect()
    }

    fn objection(&self, difference: &Difference) -> Option<String> {
        let Some(pinned) = self.cases.get(&difference.case) else {
            return Some(format!("a new difference:\n{difference}"));
        };

        if difference.has_another_code() && !pinned.reason.starts_with(FIXED_UPSTREAM) {
            Some(format!(
                "another status code needs a reason that begins with {FIXED_UPSTREAM:?}:\n{difference}"
            ))
        } else if pinned.lines != difference.lines {
            Some(format!(
                "another answer than the pinned one:\n### {}\npinned:\n{}\nfound:\n{}\n",
                difference.case,
                pinned.lines.join("\n"),
                difference.lines.join("\n")
            ))
        } else {
            None
        }
    }

    pub fn check(&self, found: &[Difference], filter: Option<&str>) {
        let objections = self.objections(found, filter);
        assert!(
            objections.is_empty(),
            "{} answers are not as listed, the first of them:\n\n{}\n\
             KONTIKI_UPDATE_DIFFERENCES=1 updates the list",
            objections.len(),
            objections[..objections.len().min(SHOWN_MAX)].join("\n")
        );
    }

    /// The list for `found`, in which known cases keep their reasons.
    pub fn updated(&self, found: &[Difference]) -> String {
        let mut by_reason: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();
        for difference in found {
            let pinned = self.cases.get(&difference.case);
            let reason = pinned.map_or(NO_REASON, |pinned| &pinned.reason);
            by_reason.entry(reason).or_default().push(difference);
        }

        let mut text = String::new();
        for (reason, differences) in by_reason {
            writeln!(text, "# {reason}").unwrap();
            for difference in differences {
                writeln!(text, "{}", difference.case).unwrap();
                for line in &difference.lines {
                    writeln!(text, "{INDENT}{line}").unwrap();
                }
            }
            text.push('\n');
        }
        text
    }
}

mod tests {
    use super::*;

    const UPSTREAM: &str = "422 Invalid\nmessage: too long\ncause: a\ncause: b";
    const OURS: &str = "422 Invalid\nmessage: much too long\ncause: a\ncause: b";
    const LIST: &str = "\
# other words
pods: create
    -2 message: too long
    +2 message: much too long

";

    fn found(ours: &str) -> Vec<Difference> {
        let difference = Difference::of("pods", "create", UPSTREAM, ours);
        difference.into_iter().collect()
    }

    fn objections(list: &str, ours: &str) -> String {
        Known::parse(list).objections(&found(ours), None).concat()
    }

    #[test]
    fn a_listed_case_passes_only_with_its_pinned_answer() {
        assert_eq!(objections(LIST, OURS), "");

        for other in [
            "422 Invalid\nmessage: too short\ncause: a\ncause: b",
            "422 Invalid\nmessage: much too long\ncause: a",
            "422 Invalid\nmessage: much too long\ncause: b\ncause: a",
            "422 Invalid\nmessage: much too long\ncause: a\ncause: b\ncause: b",
        ] {
            let objections = objections(LIST, other);
            assert!(objections.starts_with("another answer"), "{other}");
        }
    }

    #[test]
    fn the_list_has_exactly_the_cases_that_differ() {
        assert!(objections("", OURS).starts_with("a new difference"));
        assert!(objections(LIST, UPSTREAM).starts_with("a known difference is gone"));
    }

    #[test]
    fn an_update_pins_the_answer_and_keeps_the_reason() {
        let known = Known::parse("# other words\npods: create\n    +1 201\n");
        assert_eq!(known.updated(&found(OURS)), LIST);
    }

    #[test]
    fn another_status_code_needs_a_reason_that_says_so() {
        let list = Known::parse(LIST).updated(&found("201"));
        assert!(objections(&list, "201").starts_with("another status code"));

        let list = list.replace("other words", FIXED_UPSTREAM);
        assert_eq!(objections(&list, "201"), "");
        assert!(objections(&list, "200").starts_with("another answer"));
    }
}
