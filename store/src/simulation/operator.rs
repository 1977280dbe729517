//! Changes the membership and damages files while the faults go on.
//!
//! Changes may overlap. A disk is damaged only between them, and one at a time: a second one could
//! cost the quorum for good, which no store survives.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;

use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, between, millis, now, one_in};
use super::network::url;
use super::time::{sleep, timeout};
use super::timeline::{count, fail, note};
use super::{clients, images};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::member::Member;

const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(cluster: Rc<Cluster>) {
    let plan = &cluster.plan;
    let end = now() + plan.length;
    await_founders(&cluster).await;

    while now() < end && (plan.changes_members || plan.damages_files) {
        sleep(between(plan.calm, 4 * plan.calm)).await;
        let size = cluster.machines().len();
        let machine = cluster.any();
        if plan.damages_files && (!plan.changes_members || one_in(2)) {
            match below(4) {
                0 => damage_state(&machine).await,
                1 => damage_log(&cluster, &machine).await,
                2 => roll_back(&cluster, &machine).await,
                _ => lose_log(&cluster, &machine).await,
            }
        } else if size < 5 && one_in(3) {
            swap(&cluster, &machine).await;
        } else if size == 3 || (size == 4 && one_in(2)) {
            add(&cluster).await;
        } else {
            remove(&cluster, &machine).await;
        }
    }
}

/// A founder that has never started cannot be told from one that has lost its disk.
pub(super) async fn await_founders(cluster: &Cluster) {
    until(cluster, async |member| {
        listed(&member)
            .await?
            .iter()
            .all(|one| !one.name.is_empty())
            .then_some(())
    })
    .await;
}

/// Tries `request` on any member until it returns something.
async fn until<T: 'static, F>(cluster: &Cluster, request: impl Fn(Member) -> F) -> T
where
    F: Future<Output = Option<T>> + 'static,
{
    loop {
        if let Some(call) = cluster.any().call(|serving| request(serving.member))
            && let Ok(Ok(Some(answer))) = timeout(TIMEOUT, call).await
        {
            return answer;
        }
        sleep(5 * POLL).await;
    }
}

async fn listed(member: &Member) -> Option<Vec<pb::Member>> {
    member.read_barrier().await.ok().map(|()| member.members())
}

async fn find(member: &Member, machine: usize) -> Option<pb::Member> {
    listed(member)
        .await?
        .into_iter()
        .find(|one| one.peer_ur_ls == [url(machine)])
}

/// Adds a member to the table, and starts its machine.
pub(super) async fn join(cluster: &Rc<Cluster>, is_learner: bool) -> (MemberId, Rc<Machine>) {
    let number = cluster.next_number();
    note(format_args!(
        "adding m{number}{}",
        if is_learner { " as a learner" } else { "" }
    ));

    let added = until(cluster, move |member| async move {
        // An earlier attempt may have succeeded.
        let _ = member.add_member(&[url(number)], is_learner).await;
        find(&member, number).await
    });
    let id = MemberId(added.await.id);

    let all: Vec<usize> = cluster
        .machines()
        .iter()
        .map(|machine| machine.number)
        .chain([number])
        .collect();
    (id, cluster.add_machine(&all, true))
}

/// Adds a learner, and waits until it serves.
pub(super) async fn add_learner(cluster: &Rc<Cluster>) {
    join(cluster, true).await;
    until(cluster, async |member| member.is_learner().then_some(())).await;
}

pub(super) async fn add(cluster: &Rc<Cluster>) {
    let (id, machine) = join(cluster, one_in(2)).await;
    let number = machine.number;

    // A join is too short for other faults to hit it often.
    if one_in(2) {
        sleep(millis(1, 200)).await;
        note(format_args!("killing m{number} while it joins"));
        machine.process().kill();
    }

    await_vote(cluster, id, &machine).await;
}

/// Promotes the new member if it is a learner, and waits until it votes in Raft.
pub(super) async fn await_vote(cluster: &Cluster, id: MemberId, machine: &Machine) {
    let number = machine.number;
    until(cluster, move |member| async move {
        let found = find(&member, number).await?;
        if found.is_learner {
            let _ = member.promote_member(id).await;
        }
        (!found.is_learner && !found.name.is_empty() && member.voters().contains(&id)).then_some(())
    })
    .await;
    count("member added");
}

/// Promotes a learner and removes `old` at the same time.
async fn swap(cluster: &Rc<Cluster>, old: &Machine) {
    let (id, new) = join(cluster, true).await;
    // Until it has started, its flags must match the list of members.
    await_founders(cluster).await;

    futures::future::join(await_vote(cluster, id, &new), remove(cluster, old)).await;
    count("members swapped");
}

async fn remove(cluster: &Cluster, machine: &Machine) {
    remove_by_id(cluster, id_of(cluster, machine).await, machine).await;
}

pub(super) async fn id_of(cluster: &Cluster, machine: &Machine) -> MemberId {
    let number = machine.number;
    let found = until(
        cluster,
        move |member| async move { find(&member, number).await },
    );
    MemberId(found.await.id)
}

/// Also succeeds if the member is removed already.
pub(super) async fn remove_by_id(cluster: &Cluster, id: MemberId, machine: &Machine) {
    note(format_args!("removing m{}", machine.number));
    until(cluster, move |member| async move {
        // `MemberNotFound`: an earlier attempt may have succeeded without an answer.
        let removed = member.remove_member(id).await;
        matches!(removed, Ok(()) | Err(StoreError::MemberNotFound)).then_some(())
    })
    .await;

    retire(machine);
    count("member removed");
}

/// Switches the machine off for good.
pub(super) fn retire(machine: &Machine) {
    machine.is_retired.set(true);
    machine.process().kill();
}

/// Flips a bit near the start of each file whose name ends with `suffix`, while the member is down.
async fn damage(machine: &Machine, suffix: &str) {
    let flip = async {
        machine.disk.lose_power();
        let is_wanted = |path: &std::path::PathBuf| path.to_str().unwrap().ends_with(suffix);
        for path in machine.disk.paths().into_iter().filter(is_wanted) {
            note(format_args!(
                "damaging {} of m{}",
                path.display(),
                machine.number
            ));
            machine.disk.flip(&path, below(4) as usize);
        }
        machine.is_damaged.set(true);
    };
    machine.hold(flip).await;
}

/// The member must fetch another one's state.
async fn damage_state(machine: &Machine) {
    damage(machine, ".sst").await;
    while machine.call(async |_| ()).is_none() {
        sleep(POLL).await;
    }
    machine.is_damaged.set(false);
    count("state damaged");
}

/// The member must catch up.
async fn roll_back(cluster: &Cluster, machine: &Machine) {
    let image = images::take(machine);
    sleep(millis(10, 3000)).await;

    // Other faults may restart all that remember its promises. So first, no quorum may rest on it.
    let commit_without_it = until(cluster, async |member| {
        member.propose(clients::no_op(1)).await.ok().map(drop)
    });
    images::restore(machine, &image, commit_without_it).await;
    images::await_recovery(machine).await;
    count("disk rolled back");
}

/// The member must refuse to start, and is replaced.
async fn damage_log(cluster: &Rc<Cluster>, machine: &Machine) {
    damage(machine, ".wal").await;
    remove(cluster, machine).await;
    add(cluster).await;
    count("log damaged");
}

/// The member starts with its old flags, perhaps while it cannot ask anybody. It must never take
/// part, and is replaced.
pub(super) async fn lose_log(cluster: &Rc<Cluster>, machine: &Machine) {
    // A member that has not heard of another one cannot give it away.
    for other in cluster.machines() {
        while !knows_name(&other, machine.number).await {
            sleep(5 * POLL).await;
        }
    }

    // With its key, it gets past the handshake, as it does with a certificate.
    let choices: [&[&str]; 3] = [&["log"], &["log", "state", "members"], &[""]];
    let lost = choices[below(3) as usize];
    let wipe = async {
        note(format_args!(
            "m{} loses {lost:?} of its directory",
            machine.number
        ));
        machine.is_damaged.set(true);
        machine.disk.lose_power();
        lost.iter()
            .for_each(|name| machine.disk.erase(&Path::new("/data/member").join(name)));
    };
    machine.hold(wipe).await;
    cluster
        .switch
        .block(&machine.links().concat(), millis(1, 2000))
        .await;

    let end = now() + 2 * TIMEOUT;
    while now() < end {
        if let Some(read) = machine.call(async |serving| serving.member.read_barrier().await)
            && let Ok(Ok(Ok(()))) = timeout(TIMEOUT, read).await
        {
            fail(format!(
                "m{} takes part after it has lost its log",
                machine.number
            ));
        }
        sleep(5 * POLL).await;
    }

    remove(cluster, machine).await;
    add(cluster).await;
    count("log lost");
}

/// A follower comes back without its log when its removal is committed, but Raft still counts it as
/// a voter. Returns whether it has taken its new log for good.
pub(super) async fn lose_log_during_removal(cluster: &Rc<Cluster>) -> bool {
    let leader = cluster.leader().unwrap();
    let followers: Vec<_> = cluster
        .machines()
        .into_iter()
        .filter(|other| other.number != leader.number)
        .collect();
    let lost = &followers[0];
    let other = &followers[1];
    let number = followers[0].number;
    let id = id_of(cluster, lost).await;

    let removal = async {
        lost.is_damaged.set(true);
        lost.disk.lose_power();
        lost.disk.erase(Path::new("/data/member/log"));
        lost.disk.erase(Path::new("/data/member/state"));
        lost.disk.erase(Path::new("/data/member/members"));

        let _removing = leader.call(async move |serving| serving.member.remove_member(id).await);
        while knows_name(&leader, number).await {
            sleep(Duration::from_micros(10)).await;
        }
    };
    lost.hold(removal).await;

    // The other follower's silence holds up the demotion. The lost one gets no answer while it
    // starts.
    let others_links = other.links().concat();
    let own_links = lost.links().concat();
    tokio::join!(
        cluster.switch.block(&others_links, 4 * TIMEOUT),
        cluster.switch.block(&own_links, TIMEOUT)
    );

    !lost
        .disk
        .paths()
        .iter()
        .any(|path| path.ends_with("unconfirmed"))
}

async fn knows_name(asked: &Machine, machine: usize) -> bool {
    let is_named = move |one: &pb::Member| one.peer_ur_ls == [url(machine)] && !one.name.is_empty();
    let Some(call) = asked.call(async move |serving| serving.member.members().iter().any(is_named))
    else {
        return false;
    };
    matches!(timeout(TIMEOUT, call).await, Ok(Ok(true)))
}
