//! What others have written reaches no output with a Secret's value or a control character in it.
//!
//! xtask: slow, guard

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::json;

use super::history::{run, words};
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::wait_for;

/// `battery-staple`, in base64.
const ENCODED: &str = "YmF0dGVyeS1zdGFwbGU=";

const QUOTING_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: weak}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [UPDATE], resources: [secrets]}]}
  validations: [{expression: 'false', messageExpression: "'weak \\u001b[2J ' + object.data.word"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: weak}
spec: {policyName: weak, validationActions: [Deny]}
"#;

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  nodeName: elsewhere
  serviceAccountName: web
  containers: [{name: c, image: i, envFrom: [{secretRef: {name: db}}]}]
";

fn secret(field: &str, value: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Secret, metadata: {{name: db}}, {field}: {{word: {value}}}}}"
    )
}

/// A session with the web view.
struct Browser {
    host: String,
    cookie: String,
}

impl Browser {
    fn open(link: &str) -> Self {
        let link: http::Uri = link.parse().unwrap();
        let mut browser = Self {
            host: link.authority().unwrap().to_string(),
            cookie: String::new(),
        };
        let welcome = browser.send("GET", link.path_and_query().unwrap().as_str(), "");
        let (_, cookie) = welcome.split_once("set-cookie: ").unwrap();
        browser.cookie = cookie.split(';').next().unwrap().to_owned();
        browser
    }

    fn send(&self, method: &str, path: &str, form: &str) -> String {
        let Self { host, cookie } = self;
        let request = format!(
            "{method} {path} HTTP/1.0\r\nhost: {host}\r\norigin: http://{host}\r\ncookie: {cookie}\r\n\
             content-length: {}\r\n\r\n{form}",
            form.len()
        );
        let mut connection = TcpStream::connect(host).unwrap();
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        connection.write_all(request.as_bytes()).unwrap();

        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        response
    }
}

#[track_caller]
fn assert_guarded(output: &str, expected: &str) {
    assert!(output.contains(expected), "{output}");
    for hidden in ["battery-staple", ENCODED, "0123456789abcdef", "\x1b"] {
        assert!(!output.contains(hidden), "{output}");
    }
}

#[test]
fn no_command_or_page_quotes_a_secret_or_a_control_character() {
    let mut dev = Dev::start(1, 0);
    let kubectl = dev.kubectl();
    let output = |line: &str| run(dev.kubeconfig(), line).unwrap_or_else(|failure| failure);

    let misspelt = kubectl.manifest(&secret("stringdata", "battery-staple"));
    for format in ["text", "json"] {
        let plan = format!(
            "plan --tool helm3 --release r -o {format} -f {}",
            misspelt.path().display()
        );
        assert_guarded(&output(&plan), "stringdata");
    }
    assert_guarded(
        &output("token create --role abcdef.0123456789abcdef"),
        "REDACTED",
    );

    kubectl.file("create", &secret("stringData", "battery-staple"));
    kubectl.run(&words("create serviceaccount web"));
    kubectl.file("create", POD);
    let end = json!({"exitCode": 1, "message": "\x1b[2J battery-staple abcdef.0123456789abcdef"});
    let container = json!({
        "name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 3,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": end},
    });
    let status =
        json!({"status": {"phase": "Running", "containerStatuses": [container]}}).to_string();
    kubectl.run(&["patch", "pod", "web", "--subresource=status", "-p", &status]);
    assert_guarded(&output("why"), "exit code 1: \\u001b[2J (hidden) REDACTED");

    let browser = Browser::open(dev.ready["ui"].as_str().unwrap());
    let page = wait_for("the pod's page", TIMEOUT, || {
        Some(browser.send("GET", "/pods/default/web", "")).filter(|page| !page.contains("Loading…"))
    });
    assert_guarded(&page, "[2J (hidden) REDACTED");
    assert_guarded(
        &browser.send("GET", "/edit?kind=v1/secrets", ""),
        "the name of one object",
    );
    let editor = "/edit?kind=v1/secrets&namespace=default&name=db";
    assert_guarded(
        &browser.send("POST", editor, "step=plan&uid=deleted"),
        "another object has its name",
    );

    kubectl.file("replace", &secret("stringData", "stronger"));
    kubectl.file("create", QUOTING_POLICY);
    let refusal = wait_for("the policy", TIMEOUT, || {
        run(dev.kubeconfig(), "undo secret/db")
            .err()
            .filter(|why| why.contains("denied"))
    });
    assert_guarded(&refusal, "\\u001b[2J (hidden)");
    dev.stop();
}
