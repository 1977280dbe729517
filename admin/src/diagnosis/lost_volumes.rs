//! A pod that cannot run because its data is on a node that is down or gone.

use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_rules::local_volumes::HOSTNAME;
use kontiki_schema::typed::{self, core_v1};

use super::kind::Kind;
use super::snapshot::{Snapshot, condition};
use super::{Cause, Trouble, claims};

pub(super) fn trouble(snapshot: &Snapshot, pod: core_v1::Pod<'_>) -> Option<Trouble> {
    if !snapshot.has_read(Kind::Node) {
        return None;
    }

    let namespace = pod.metadata().namespace();
    claims::used_by(pod).find_map(|claim| {
        let host = only_host(snapshot, namespace, claim)?;
        let node = snapshot.all(Kind::Node).find(|node| {
            let metadata = typed::metadata(node);
            metadata.labels().get(HOSTNAME).unwrap_or(metadata.name()) == host
        });
        let (state, repair) = match node {
            Some(node) if condition(node, "Ready", "True").is_some() => return None,
            Some(_) => ("is not ready", "Bring the machine back"),
            None => (
                "no longer exists",
                "Copy the volume's directory to a node of that name",
            ),
        };

        let pod = pod.metadata().name();
        let sentence = format!(
            "The data of its claim {claim} is on the node {host}, which {state}. {repair}, restore \
             another copy from `kontiki volume list`, or start without the data: \
             `kubectl -n {namespace} delete --wait=false pvc/{claim} pod/{pod}`"
        );
        // The deletion of the Node is no suspect, because its undo would bring back no data.
        Some(Trouble::new(Cause::LostVolume, sentence))
    })
}

/// The host to which the node affinity of a claim's volume pins it.
fn only_host<'a>(snapshot: &'a Snapshot, namespace: &str, claim: &str) -> Option<&'a str> {
    let claim = snapshot.get(Kind::PersistentVolumeClaim, namespace, claim)?;
    let claim = core_v1::PersistentVolumeClaim::of(claim);
    let volume = snapshot.get(Kind::PersistentVolume, "", claim.spec().volume_name())?;
    let affinity = core_v1::PersistentVolume::of(volume).spec().node_affinity();

    let term = only(affinity.required().node_selector_terms().iter())?;
    let mut expressions = term.match_expressions().iter();
    let hosts =
        expressions.find(|it| it.key() == HOSTNAME && SelectorOperator::In.is(it.operator()))?;
    only(hosts.values().iter())
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
