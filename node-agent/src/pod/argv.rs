//! Combines a pod's `command` and `args` with the image's ENTRYPOINT and CMD into the container's
//! argv.

use std::collections::HashMap;

use crate::spec::environment::{Budget, TooLarge, expand};

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum ArgvError {
    #[error("no command specified")]
    NoCommand,
    #[error("{0}")]
    TooLarge(#[from] TooLarge),
}

/// `command` replaces both ENTRYPOINT and CMD, `args` alone only CMD. `environment` is the
/// container's final environment.
pub(crate) fn resolve(
    command: Option<&[String]>,
    args: Option<&[String]>,
    entrypoint: &[String],
    cmd: &[String],
    environment: &[(String, String)],
) -> Result<Vec<String>, ArgvError> {
    let values: HashMap<_, _> = environment
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    let lookup = |name: &str| values.get(name).copied();

    let mut budget = Budget::default();
    let mut expanded = |words: &[String]| -> Result<Vec<String>, TooLarge> {
        words
            .iter()
            .map(|word| expand(word, lookup, &mut budget))
            .collect()
    };

    // What older builders store for `ENTRYPOINT [""]`, which resets that of the base image.
    let entrypoint = if entrypoint == [""] { &[] } else { entrypoint };
    let command = command.filter(|words| !words.is_empty());
    let args = args.filter(|words| !words.is_empty());
    // `$(NAME)` is expanded only in the pod's words, never in the image's.
    let argv = match (command, args) {
        (Some(command), args) => [expanded(command)?, expanded(args.unwrap_or_default())?].concat(),
        (None, Some(args)) => [entrypoint.to_vec(), expanded(args)?].concat(),
        (None, None) => [entrypoint, cmd].concat(),
    };

    if argv.is_empty() {
        Err(ArgvError::NoCommand)
    } else {
        Ok(argv)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn check(
        command: &str,
        args: &str,
        entrypoint: &str,
        cmd: &str,
        expected: Result<&str, ArgvError>,
    ) {
        let environment = [("A".to_owned(), "alpha".to_owned())];
        let found = resolve(
            Some(&words(command)),
            Some(&words(args)),
            &words(entrypoint),
            &words(cmd),
            &environment,
        );
        assert_eq!(
            found,
            expected.map(words),
            "{command} | {args} | {entrypoint} | {cmd}"
        );
    }

    #[test]
    fn command_and_args_override_the_image() {
        check("", "", "/entry", "cmd", Ok("/entry cmd"));
        check("run", "", "/entry", "cmd", Ok("run"));
        check("", "arg", "/entry", "cmd", Ok("/entry arg"));
        check("run", "arg", "/entry", "cmd", Ok("run arg"));
        check("", "", "", "cmd", Ok("cmd"));
        check("", "", "", "", Err(ArgvError::NoCommand));
        assert_eq!(
            resolve(None, None, &[String::new()], &words("cmd"), &[]),
            Ok(words("cmd"))
        );
    }

    #[test]
    fn only_arguments_from_the_pod_are_expanded() {
        check(
            "$(A)",
            "$(A) $(B) $$(A)",
            "",
            "",
            Ok("alpha alpha $(B) $(A)"),
        );
        check("", "", "$(A)", "$(A)", Ok("$(A) $(A)"));
    }
}
