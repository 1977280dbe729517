//! `pods/log`: forwards the request to the node agent that runs the pod.
//!
//! With the parameter [`TIMELINE`], the answer is the stages of the pod's start, for
//! `kontiki trace`.

use axum::body::Body;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use kontiki_kinds::verbs::list::{Query, number};
use kontiki_rules::annotations::TIMELINE;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::Resources;
use crate::apiserver::api::ObjectKey;
use crate::apiserver::http::backends::agents::escaped;
use crate::apiserver::http::websocket::Handshake;
use crate::apiserver::http::{Call, HandlerResult, respond};
use crate::limits::POD_MESSAGE_SIZE_MAX;
use crate::object::ErrorBody;

/// Annotation that names the default container.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// Query parameters that are passed to the agent unchanged.
const FORWARDED_PARAMETERS: [&str; 7] = [
    "follow",
    "previous",
    "tailLines",
    "sinceSeconds",
    "sinceTime",
    "timestamps",
    "limitBytes",
];

impl Resources {
    pub(crate) async fn log(&self, call: &Call, key: ObjectKey<'_>) -> HandlerResult {
        check_options(&call.query, key.name)?;
        let pod = self.api.get(key).await?;
        let container = container(&pod, call.query.param("container").unwrap_or_default())?;

        let node_name = core_v1::Pod::of(&pod).spec().node_name();
        if node_name.is_empty() {
            // The pod is not scheduled yet, so it has no output.
            return Ok(respond::text(StatusCode::OK, ""));
        }

        // Whoever may read a pod's log may know how it started. `nodes/proxy` would allow far more.
        if call.query.param(TIMELINE).is_some() {
            let uid = escaped(typed::metadata(&pod).uid());
            let timeline = self.ask_for_log(node_name, format!("/pods/{uid}/timeline"));
            return timeline.await;
        }

        let mut uri = format!(
            "/containerLogs/{}/{}/{container}",
            key.namespace.unwrap_or_default(),
            key.name
        );
        let mut separator = '?';
        for name in FORWARDED_PARAMETERS {
            if let Some(value) = call.query.param(name) {
                uri.push(separator);
                uri.push_str(&format!("{name}={}", escaped(value)));
                separator = '&';
            }
        }

        // A kubelet serves no WebSocket here.
        let handshake = Handshake::of_log(&call.headers)?;
        let answer = self.ask_for_log(node_name, uri).await?;
        Ok(match handshake {
            Some(handshake) => handshake.accept(answer),
            None => answer,
        })
    }

    async fn ask_for_log(&self, node_name: &str, uri: String) -> HandlerResult {
        let request = Request::get(uri)
            .body(Body::empty())
            .map_err(ApiError::internal)?;
        let response = self.backends.ask_agent(node_name, request).await?;
        if response.status() != StatusCode::OK {
            return Err(agent_error(response.map(Body::new)).await);
        }

        let mut answer = Response::new(Body::new(response.into_body()));
        answer
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        Ok(answer)
    }
}

fn check_options(query: &impl Query, pod: &str) -> Result<(), ApiError> {
    let mut errors = Vec::new();
    for (name, min, why) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        let Some(value) = number::<i64>(query, name)? else {
            continue;
        };
        if name == "sinceSeconds" && query.param("sinceTime").is_some() {
            errors.push(FieldError::forbidden(
                "[]",
                "at most one of `sinceTime` or `sinceSeconds` may be specified",
            ));
        } else if value < min {
            errors.push(FieldError::invalid(name, &value.into(), why));
        }
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid("", "PodLogOptions", pod, &errors))
    }
}

/// The requested container, or the default one.
pub(crate) fn container(pod: &Value, requested: &str) -> Result<String, ApiError> {
    let name = typed::metadata(pod).name();
    let spec = core_v1::Pod::of(pod).spec();
    let main: Vec<_> = spec.containers().iter().map(|it| it.name()).collect();

    if !requested.is_empty() {
        if spec.all_containers().any(|it| it.name() == requested) {
            return Ok(requested.to_owned());
        }
        return Err(ApiError::bad_request(format!(
            "container {requested} is not valid for pod {name}"
        )));
    }

    if let Some(default) = typed::metadata(pod).annotations().get(DEFAULT_CONTAINER)
        && main.contains(&default)
    {
        return Ok(default.to_owned());
    }
    match main.as_slice() {
        [one] => Ok((*one).to_owned()),
        _ => {
            let all: Vec<_> = spec.all_containers().map(|it| it.name()).collect();
            let all = all.join(" ");
            let why = format!(
                "a container name must be specified for pod {name}, choose one of: [{all}]"
            );
            Err(ApiError::bad_request(why))
        }
    }
}

/// Converts the agent's error response.
async fn agent_error(response: Response<Body>) -> ApiError {
    let code = response.status();
    let body = Limited::new(response.into_body(), POD_MESSAGE_SIZE_MAX);
    let body = match body.collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).trim().to_owned(),
        Err(error) => error.to_string(),
    };

    let message = serde_json::from_str::<Value>(&body)
        .ok()
        .and_then(|status| ErrorBody(&status).message().map(str::to_owned))
        .unwrap_or(body);
    match code.as_u16() {
        404 => ApiError::new(404, "NotFound", message),
        400..=499 => ApiError::bad_request(message),
        _ => ApiError::internal(message),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_container_must_be_unambiguous() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        assert_eq!(container(&pod, "b").unwrap(), "b");
        assert_eq!(
            container(&pod, "c").unwrap_err().message,
            "container c is not valid for pod p"
        );
        let several = container(&pod, "").unwrap_err().message;
        assert_eq!(
            several,
            "a container name must be specified for pod p, choose one of: [a b]"
        );
    }

    #[tokio::test]
    async fn a_huge_error_of_a_node_is_not_read() {
        let body = vec![b'x'; POD_MESSAGE_SIZE_MAX + 1];
        let error = agent_error(Response::new(body.into())).await;
        assert!(error.message.ends_with("length limit exceeded"));
    }
}
