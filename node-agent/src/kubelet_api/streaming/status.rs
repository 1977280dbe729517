//! The last message of an exec or attach: how the command ended.

use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Exited(i32),
    /// The command could not be run, or was lost.
    Failed(String),
}

/// The form of the message, which depends on the subprotocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Text if the command failed, nothing if it succeeded. Up to v3.
    Text,
    /// A Status object. From v4.
    Json,
}

/// The message for the error stream.
pub(crate) fn message(outcome: &Outcome, form: Form) -> Vec<u8> {
    let status = status(outcome);
    match form {
        Form::Text => status["message"]
            .as_str()
            .unwrap_or_default()
            .as_bytes()
            .to_vec(),
        Form::Json => status.to_string().into_bytes(),
    }
}

fn status(outcome: &Outcome) -> Value {
    match outcome {
        Outcome::Exited(0) => json!({"metadata": {}, "status": "Success"}),
        // client-go finds the exit code by these two reasons.
        Outcome::Exited(code) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        Outcome::Failed(why) => {
            let why = format!("error executing command in container: {why}");
            json!({
                "metadata": {},
                "status": "Failure",
                "message": format!("Internal error occurred: {why}"),
                "reason": "InternalError",
                "details": {"causes": [{"message": why}]},
                "code": 500,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_is_text_or_a_status() {
        let table = [
            (
                Outcome::Exited(0),
                "",
                r#"{"metadata":{},"status":"Success"}"#,
            ),
            (
                Outcome::Exited(3),
                "command terminated with non-zero exit code: exit status 3",
                r#"{"metadata":{},"status":"Failure","message":"command terminated with non-zero exit code: exit status 3","reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#,
            ),
            (
                Outcome::Failed("no".into()),
                "Internal error occurred: error executing command in container: no",
                r#"{"metadata":{},"status":"Failure","message":"Internal error occurred: error executing command in container: no","reason":"InternalError","details":{"causes":[{"message":"error executing command in container: no"}]},"code":500}"#,
            ),
        ];
        for (outcome, text, json) in table {
            assert_eq!(
                String::from_utf8(message(&outcome, Form::Text)).unwrap(),
                text
            );
            assert_eq!(
                String::from_utf8(message(&outcome, Form::Json)).unwrap(),
                json
            );
        }
    }
}
