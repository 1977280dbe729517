//! An administrator's HTTP client, for what kubectl cannot send or would take too long for.

use http_body_util::BodyExt as _;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::Cluster;

pub struct Client {
    client: kube::Client,
    runtime: tokio::runtime::Runtime,
}

impl Client {
    pub fn of(cluster: &Cluster) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("create a runtime");
        let client = runtime.block_on(async {
            let file = Kubeconfig::read_from(&cluster.kubeconfig).expect("read the kubeconfig");
            let config =
                kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await;
            let mut config = config.expect("a valid kubeconfig");
            config.default_retry = false;
            kube::Client::try_from(config).expect("create a client")
        });
        Self { client, runtime }
    }

    /// Returns the code and the body of the response.
    pub fn send(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json");
        let request = request
            .body(body.as_bytes().to_vec().into())
            .expect("a valid request");
        self.runtime.block_on(async {
            let response = self.client.send(request).await.expect("get a response");
            let code = response.status().as_u16();
            let body = response
                .into_body()
                .collect()
                .await
                .expect("read the response")
                .to_bytes();
            (code, String::from_utf8_lossy(&body).into_owned())
        })
    }

    pub fn get(&self, path: &str) -> (u16, String) {
        self.send("GET", path, "")
    }

    #[track_caller]
    pub fn json(&self, path: &str) -> Value {
        let (code, body) = self.get(path);
        assert_eq!(code, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("the response is JSON")
    }

    #[track_caller]
    pub fn create(&self, path: &str, object: &Value) {
        let (code, body) = self.send("POST", path, &object.to_string());
        assert_eq!(code, 201, "{path}: {body}");
    }
}
