//! The pods of each node, for authorization: the watch cache of pods has them by node.

use kontiki_auth::authorization::node::BoundPods;

use super::watch_cache::WatchCache;

impl BoundPods for WatchCache {
    fn any(&self, node: &str, namespace: &str, test: &dyn Fn(&str, &[u8]) -> bool) -> bool {
        self.within(Some(namespace), Some(node))
            .iter()
            .any(|pod| test(&pod.name, &pod.json))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kontiki_auth::authorization::node::Referent;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn only_the_pods_of_one_node_and_namespace_are_looked_at() {
        let (pods, seen) = (WatchCache::detached("", "pods"), Cell::new(0));
        for number in 0..40 {
            let namespace = ["a", "a-b"][number % 2];
            let metadata = json!({"namespace": namespace, "name": format!("p{number}")});
            pods.store(
                &json!({"metadata": metadata, "spec": {"nodeName": format!("n{}", number / 4)}}),
            );
        }
        assert!(!pods.any("n1", "a", &|_, _| seen.replace(seen.get() + 1)
            == usize::MAX));
        assert_eq!(seen.get(), 2);

        let is_bound = |name| pods.refers_to("n1", Referent::Pod, "a", name);
        pods.erase("a/p4");
        assert_eq!(["p4", "p6", "p8"].map(is_bound), [false, true, false]);
    }
}
