use expect_test::expect;

use crate::decide::script::check;

#[test]
fn the_fewest_and_least_important_pods_have_to_go() {
    check(
        "
        node a cpu=4
        node b cpu=4
        node c cpu=4
        pod a-1 priority=5 cpu=3 on=a
        pod b-1 priority=1 cpu=2 on=b
        pod b-2 priority=1 cpu=2 on=b
        pod c-1 priority=2 cpu=1 on=c started=08
        pod c-2 priority=1 cpu=2 on=c started=08
        pod c-3 priority=1 cpu=1 on=c started=09
        pod one priority=9 cpu=1
        pod two priority=9 cpu=4
        pod equal priority=5 cpu=4
        pod huge priority=9 cpu=5
        ",
        expect![[r#"
            one: a
            two: b, once it is without b-1 and b-2
            equal: c, once it is without c-1 and c-2 and c-3
            huge: 0/3 nodes are available: 3 Insufficient cpu. preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling.
        "#]],
    );
}

#[test]
fn a_nominated_node_has_room_for_nobody_less_important() {
    check(
        "
        node a cpu=4
        pod old cpu=4 on=a
        pod urgent priority=9 cpu=3
        delete old
        pod later cpu=2
        pod small cpu=1
        pod urgent-2 priority=10 cpu=3
        retry urgent
        ",
        expect![[r#"
            urgent: a, once it is without old
            later: 0/1 nodes are available: 1 Insufficient cpu.
            small: a
            urgent-2: a
            urgent: 0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 Insufficient cpu.
        "#]],
    );
}

#[test]
fn protected_pods_are_spared_if_possible() {
    check(
        "
        node a cpu=4
        node b cpu=4
        budget web app=web allows=1
        pod web-1 app=web cpu=2 on=a
        pod web-2 app=web cpu=2 on=a
        pod batch-1 priority=3 cpu=4 on=b
        pod urgent priority=9 cpu=4
        pod urgent-2 priority=9 cpu=4
        ",
        expect![[r#"
            urgent: b, once it is without batch-1
            urgent-2: a, once it is without web-2 and web-1
        "#]],
    );
}

#[test]
fn a_budget_with_an_empty_selector_protects_its_whole_namespace() {
    check(
        "
        node a cpu=4
        node b cpu=4
        budget shop/all allows=0
        pod shop/web cpu=4 on=a
        pod batch priority=3 cpu=4 on=b
        pod urgent priority=9 cpu=4
        ",
        expect![[r#"
            urgent: b, once it is without batch
        "#]],
    );
}

#[test]
fn reasons_tell_why_preemption_does_not_help() {
    check(
        "
        node a cpu=4 taint=closed
        node b cpu=4
        node c cpu=2
        pod peer priority=9 cpu=4 on=b
        pod low cpu=1 on=c
        pod urgent priority=9 cpu=4
        pod meek priority=10 cpu=4 preempts=Never
        ",
        expect![[r#"
            urgent: 0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. preemption: 0/3 nodes are available: 1 No preemption victims found for incoming pod, 2 Preemption is not helpful for scheduling.
            meek: 0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. preemption: not eligible due to preemptionPolicy=Never.
        "#]],
    );
}

#[test]
fn pods_that_refuse_the_new_one_can_be_preempted() {
    check(
        "
        node a zone=1
        node b zone=2
        pod hermit on=a; apart app=web per zone
        pod web-1 app=web on=b
        pod web-2 app=web priority=9; apart app=web per host
        delete hermit
        retry web-2
        pod web-3 app=web priority=9; spread app=web per zone
        pod web-4 app=web priority=9 select=zone:1; spread app=web per zone affinity=Ignore
        ",
        expect![[r#"
            web-2: a, once it is without hermit
            web-2: a
            web-3: b
            web-4: 0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't satisfy existing pods anti-affinity rules. preemption: 0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling.
        "#]],
    );
}
