//! Decides who pays when the disk with the local volumes is short: whoever has taken more than was
//! asked for, and only then a kept copy.
//!
//! The kubelet's [`ranking`] alone would not do. An eviction frees nothing of a claim, so it would
//! go through all other tenants' pods for a claim that has filled the disk.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_rules::local_volumes::{Form, Survey, VolumeCopy};

use super::threshold::Shortage;
use super::{PodUse, ranking};
use crate::limits::DISK_RESERVE_TRIFLE_PERCENT;

/// What the local volumes have of the resource that is short.
pub(crate) struct Ledger {
    pub survey: Survey,
    /// By file name.
    pub uses: BTreeMap<String, VolumeUse>,
    /// Whether the pods' own files are on the same disk.
    pub has_pods: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VolumeUse {
    pub amount: u64,
    /// The part of `amount` that is beyond the claim.
    pub excess: u64,
}

#[derive(Debug)]
pub(crate) enum Payer<'a> {
    /// A pod that can write to this volume, which is past its size.
    Writer(&'a (Pod, PodUse), &'a VolumeCopy),
    /// A pod that is far beyond its request.
    Pod(&'a (Pod, PodUse)),
    Kept(&'a VolumeCopy),
    /// Claims that are past their size have caused the shortage, and their pods are stopped.
    Nobody,
    /// The volumes are not at fault, and cannot help. The kubelet's ranking applies.
    Ranked,
}

pub(crate) fn choose<'a>(
    shortage: &Shortage,
    ledger: &'a Ledger,
    pods: &'a [(Pod, PodUse)],
) -> Payer<'a> {
    let survey = &ledger.survey;
    let amount = |copy: &VolumeCopy| ledger.use_of(copy).amount;
    let excess = |copy: &VolumeCopy| ledger.use_of(copy).excess;
    let plain = || survey.copies.iter().filter(|it| it.form == Form::Plain);
    let kept = || survey.copies.iter().filter(|it| survey.is_expendable(it));

    // To delete the claim that has filled the disk must end the shortage.
    if total(kept().map(excess)) >= shortage.deficit()
        && let Some(copy) = survey.expendable(excess)
    {
        return Payer::Kept(copy);
    }

    let writers = plain().filter(|copy| excess(copy) > 0).filter_map(|copy| {
        let writes = |(_, used): &&(Pod, PodUse)| used.local_volumes.contains(&copy.name);
        let writer = ranking::choose(shortage.resource, pods.iter().filter(writes))?;
        Some((writer, copy))
    });
    if let Some((writer, copy)) = writers.max_by_key(|(_, copy)| excess(copy)) {
        return Payer::Writer(writer, copy);
    }

    // Almost every pod exceeds its request, by its log.
    let trifle = shortage.threshold / 100 * DISK_RESERVE_TRIFLE_PERCENT;
    let pod_beyond = |floor: u64| {
        let is_beyond = |(pod, used): &&(Pod, PodUse)| {
            ledger.has_pods && ranking::excess(shortage.resource, pod, used) > i128::from(floor)
        };
        ranking::choose(shortage.resource, pods.iter().filter(is_beyond)).map(Payer::Pod)
    };

    let unexplained = shortage
        .deficit()
        .saturating_sub(total(plain().map(excess)));
    if unexplained == 0 {
        // The rest of the disk still needs a guard.
        return pod_beyond(trifle.max(shortage.available)).unwrap_or(Payer::Nobody);
    }

    let can_help = total(kept().map(amount)) >= unexplained.min(trifle);
    match survey.expendable(amount).filter(|_| can_help) {
        Some(copy) => pod_beyond(trifle).unwrap_or(Payer::Kept(copy)),
        None => Payer::Ranked,
    }
}

impl Ledger {
    fn use_of(&self, copy: &VolumeCopy) -> VolumeUse {
        let found = self.uses.get(&copy.file_name());
        found.copied().unwrap_or_default()
    }
}

fn total(amounts: impl Iterator<Item = u64>) -> u64 {
    amounts.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use kube::ResourceExt as _;
    use serde_json::json;

    use super::*;
    use crate::eviction::DiskUse;
    use crate::eviction::threshold::Resource;

    const KEPT: &str = "pvc-old.kept-1";

    /// Who pays if 400 of the 1000 that must stay free are missing. Each claim is for 2000. A pod
    /// has a priority, its own files, and the volume of its name.
    fn payer(copies: &[(&str, u64)], pods: &[(&str, i32, u64)], has_pods: bool) -> String {
        let shortage = Shortage {
            resource: Resource::Disk,
            threshold: 1000,
            available: 600,
        };
        let mut ledger = Ledger {
            survey: Survey::default(),
            uses: BTreeMap::new(),
            has_pods,
        };
        for &(name, amount) in copies {
            let excess = amount.saturating_sub(2000);
            let copy = VolumeCopy::parse(name).unwrap();
            ledger.survey.copies.push(copy);
            ledger
                .uses
                .insert(name.into(), VolumeUse { amount, excess });
        }

        let pod = |&(name, priority, bytes): &(&str, i32, u64)| {
            let spec = json!({"priority": priority, "containers": []});
            let pod = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}));
            let used = PodUse {
                disk: Some(DiskUse { bytes, inodes: 1 }),
                local_volumes: vec![format!("pvc-{name}")],
                ..PodUse::default()
            };
            (pod.unwrap(), used)
        };
        let pods: Vec<(Pod, PodUse)> = pods.iter().map(pod).collect();

        match choose(&shortage, &ledger, &pods) {
            Payer::Writer((pod, _), _) | Payer::Pod((pod, _)) => pod.name_any(),
            Payer::Kept(copy) => copy.file_name(),
            Payer::Nobody => "nobody".into(),
            Payer::Ranked => "ranked".into(),
        }
    }

    #[test]
    fn a_claim_past_its_size_costs_only_its_own_pods() {
        let copies = [(KEPT, 1500), ("pvc-bank", 2000), ("pvc-ci", 2400)];
        let bank = ("bank", 0, 500);

        for has_pods in [true, false] {
            assert_eq!(payer(&copies, &[bank, ("ci", 9, 0)], has_pods), "ci");
            assert_eq!(payer(&copies, &[bank], has_pods), "nobody");
        }
    }

    #[test]
    fn a_pod_cannot_fill_what_such_a_claim_has_left() {
        assert_eq!(payer(&[("pvc-ci", 9000)], &[("job", 0, 601)], true), "job");
    }

    #[test]
    fn a_deleted_claim_past_its_size_goes_before_any_pod() {
        let copies = [(KEPT, 1500), ("pvc-ci.kept-2", 2400)];

        assert_eq!(payer(&copies, &[("bank", 0, 500)], true), "pvc-ci.kept-2");
    }

    #[test]
    fn a_pod_far_beyond_its_request_goes_before_a_kept_copy() {
        let copies = [(KEPT, 1500)];
        let pods = [("bank", 0, 100), ("job", 9, 101)];

        assert_eq!(payer(&copies, &pods, true), "job");
        assert_eq!(payer(&copies, &pods[..1], true), KEPT);
        assert_eq!(payer(&copies, &pods, false), KEPT);
    }

    #[test]
    fn a_kept_copy_that_cannot_help_stays() {
        assert_eq!(payer(&[(KEPT, 99)], &[], true), "ranked");
        assert_eq!(payer(&[(KEPT, 99), ("pvc-ci", 2301)], &[], true), KEPT);
    }
}
