//! A large cluster asks its nodes for fewer heartbeats.

use kontiki_eventually::eventually;
use kontiki_rules::heartbeat::PACE_HEADER;
use serde_json::json;

use crate::support::world::{World, create};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

#[tokio::test]
async fn the_answer_to_a_renewal_announces_a_slower_pace_from_101_nodes_on() {
    let world = World::single().await;
    let (admin, agent) = (world.admin(0).await, world.agent(0, "n0").await);
    create(&agent, LEASES, json!({"metadata": {"name": "n0"}})).await;
    let announced = async || {
        let patch = http::Request::patch(format!("{LEASES}/n0"))
            .header("content-type", "application/merge-patch+json");
        let answer = agent
            .send(patch.body(b"{}".to_vec().into()).unwrap())
            .await
            .unwrap();
        assert_eq!(answer.status(), 200);
        answer.headers().get(PACE_HEADER).cloned()
    };
    let node = |number| {
        create(
            &admin,
            "/api/v1/nodes",
            json!({"metadata": {"name": format!("n{number}")}}),
        )
    };
    futures::future::join_all((0..100).map(node)).await;
    assert_eq!(announced().await, None);

    node(100).await;
    eventually("the announcement", async || {
        announced().await.is_some_and(|pace| pace == "2")
    })
    .await;
    world.stop().await;
}
