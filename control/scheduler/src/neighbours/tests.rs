use expect_test::expect;
use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::cache::ObjectCache;
use serde_json::json;

use super::waits_for;
use crate::decide::script::check;
use crate::view::terms::PodLabels;

#[test]
fn pods_stay_apart() {
    check(
        "
        node a zone=1
        node b zone=1
        node c zone=2
        pod web-1 app=web; apart app=web per host
        pod web-2 app=web; apart app=web per host
        pod other app=other on=c
        pod zonal app=web; apart app=web per zone
        pod web-3 app=web; apart app=web per host
        pod web-4 app=web; apart app=web per host
        delete web-2
        pod web-5 app=web; apart app=web per host
        ",
        expect![[r#"
            web-1: a
            web-2: b
            zonal: c
            web-3: 0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules.
            web-4: 0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules.
            web-5: b
        "#]],
    );
}

#[test]
fn anti_affinity_of_pods_on_nodes_refuses_later_ones() {
    check(
        "
        node a zone=1
        node b zone=2
        pod alone on=a; apart app=web per zone
        pod web-1 app=web
        pod web-2 app=web select=zone:1
        relabel a zone=3 host=a
        pod web-3 app=web select=zone:3
        relabel alone app=web
        pod stranger select=zone:3; apart app=web per host
        ",
        expect![[r#"
            web-1: b
            web-2: 0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't satisfy existing pods anti-affinity rules.
            web-3: 0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't satisfy existing pods anti-affinity rules.
            stranger: 0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't match pod anti-affinity rules.
        "#]],
    );
}

#[test]
fn pods_stay_near() {
    check(
        "
        node a zone=1
        node b zone=2
        node c
        pod lost; near app=db per zone
        pod db app=db on=b
        pod web; near app=db per zone
        pod both; near app=db per zone; near app=web per zone
        relabel b host=b
        pod late; near app=db per zone
        ",
        expect![[r#"
            lost: 0/3 nodes are available: 3 node(s) didn't match pod affinity rules.
            web: b
            both: 0/3 nodes are available: 3 node(s) didn't match pod affinity rules.
            late: 0/3 nodes are available: 3 node(s) didn't match pod affinity rules.
        "#]],
    );
}

#[test]
fn the_first_of_a_group_needs_no_company() {
    check(
        "
        node a
        node b zone=2
        node c zone=3
        pod web-1 app=web; near app=web per zone
        pod web-2 app=web; near app=web per zone
        pod web-3 app=web select=zone:3; near app=web per zone
        pod two-terms app=x; near app=x per zone; near app=y per zone
        ",
        expect![[r#"
            web-1: b
            web-2: b
            web-3: 0/3 nodes are available: 1 node(s) didn't match pod affinity rules, 2 node(s) didn't match Pod's node affinity/selector.
            two-terms: 0/3 nodes are available: 3 node(s) didn't match pod affinity rules.
        "#]],
    );
}

#[test]
fn terms_are_about_their_own_namespace_unless_they_name_others() {
    check(
        "
        namespace default
        namespace red team=red
        namespace blue team=blue
        node a
        pod red/web app=web on=a
        pod own app=x; apart app=web per host
        pod named app=x; apart app=web per host in=red,blue
        pod unnamed app=x; apart app=web per host in=blue
        pod selected app=x; apart app=web per host among=team:red
        pod unselected app=x; apart app=web per host among=team:blue
        pod all app=x; apart app=web per host among=*
        pod everything; apart * per host
        pod guard on=a; apart app=late per host among=team:blue
        pod late app=late
        pod blue/late app=late
        namespace default team=blue
        pod later app=late
        ",
        expect![[r#"
            own: a
            named: 0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.
            unnamed: a
            selected: 0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.
            unselected: a
            all: 0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.
            everything: 0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules.
            late: a
            late: 0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules.
            later: 0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules.
        "#]],
    );
}

#[test]
fn preferences_of_both_sides_count() {
    check(
        "
        node a zone=1
        node b zone=2
        node c zone=3
        pod db app=db on=b
        pod near; rather-near app=db per zone
        pod apart; rather-apart app=db per zone weight=100
        pod magnet on=c; rather-near app=iron per host weight=7
        pod iron app=iron
        pod hermit on=a; rather-apart app=guest per host weight=100
        pod hermit-2 on=b; rather-apart app=guest per host
        pod guest app=guest
        pod hard on=a; near app=friend per host
        pod friend app=friend
        ",
        expect![[r#"
            near: b
            apart: a
            iron: c
            guest: c
            friend: a
        "#]],
    );
}

#[test]
fn pods_are_spread_evenly() {
    check(
        "
        node a1 zone=a
        node a2 zone=a
        node b1 zone=b
        node lost
        pod a/web app=web on=b1
        pod web-1 app=web; spread app=web per zone
        pod web-2 app=web; spread app=web per zone
        pod web-3 app=web; spread app=web per zone
        pod web-4 app=web select=zone:a; spread app=web per zone
        pod web-5 app=web select=zone:a; spread app=web per zone affinity=Ignore
        pod web-6 app=web select=zone:b; spread app=web per zone affinity=Ignore skew=2
        pod other; spread app=web per zone
        pod two app=web; spread app=web per zone; spread app=web per host
        ",
        expect![[r#"
            web-1: a1
            web-2: b1
            web-3: a2
            web-4: a1
            web-5: 0/4 nodes are available: 2 node(s) didn't match Pod's node affinity/selector, 2 node(s) didn't match pod topology spread constraints.
            web-6: b1
            other: a2
            two: 0/4 nodes are available: 1 node(s) didn't match pod topology spread constraints (missing required label), 3 node(s) didn't match pod topology spread constraints.
        "#]],
    );
}

#[test]
fn an_empty_selector_spreads_all_pods_of_the_namespace() {
    check(
        "
        node a zone=a
        node b zone=b taint=closed
        pod old app=db on=a
        pod new; spread * per zone
        ",
        expect![[r#"
            new: 0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, 1 node(s) had untolerated taint(s).
        "#]],
    );
}

#[test]
fn tainted_nodes_count_unless_the_constraint_says_otherwise() {
    check(
        "
        node a zone=a
        node b zone=b taint=closed
        pod web-1 app=web; spread app=web per zone
        pod web-2 app=web; spread app=web per zone
        pod web-3 app=web; spread app=web per zone taints=Honor
        ",
        expect![[r#"
            web-1: a
            web-2: 0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, 1 node(s) had untolerated taint(s).
            web-3: a
        "#]],
    );
}

#[test]
fn only_pods_of_the_same_version_count() {
    check(
        "
        node a zone=a
        node b zone=b taint=closed
        pod old-1 app=web version=1 on=a
        pod old-2 app=web version=1 on=a
        pod new app=web version=2; spread app=web per zone same=version
        pod any app=web version=2; spread app=web per zone
        ",
        expect![[r#"
            new: a
            any: 0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, 1 node(s) had untolerated taint(s).
        "#]],
    );
}

#[test]
fn too_few_domains_allow_no_more_than_the_skew() {
    check(
        "
        node a zone=a
        node b zone=b
        pod web-1 app=web; spread app=web per zone domains=3
        pod web-2 app=web; spread app=web per zone domains=3
        pod web-3 app=web; spread app=web per zone domains=3
        node c zone=c
        pod web-4 app=web; spread app=web per zone domains=3
        pod web-5 app=web; spread app=web per zone domains=3
        ",
        expect![[r#"
            web-1: a
            web-2: b
            web-3: 0/2 nodes are available: 2 node(s) didn't match pod topology spread constraints.
            web-4: c
            web-5: a
        "#]],
    );
}

#[test]
fn preferred_constraints_and_those_of_services_only_score() {
    check(
        "
        node a zone=1
        node b zone=1
        node c zone=2
        pod web-1 app=web cpu=1; rather-spread app=web per zone
        pod web-2 app=web cpu=1; rather-spread app=web per zone
        pod web-3 app=web cpu=1; rather-spread app=web per zone
        pod web-4 app=web cpu=1; rather-spread app=web per zone
        service db app=db
        pod big-1 cpu=4 on=a
        pod big-2 cpu=4 on=b
        pod db-1 app=db
        pod db-2 app=db
        pod db-3 app=db
        ",
        expect![[r#"
            web-1: a
            web-2: c
            web-3: b
            web-4: c
            db-1: c
            db-2: a
            db-3: b
        "#]],
    );
}

#[test]
fn a_pod_waits_for_those_that_can_help_it() {
    let pod = |spec: serde_json::Value| {
        let metadata = json!({"name": "p", "namespace": "default", "labels": {"app": "web"}});
        serde_json::from_value::<Pod>(json!({"metadata": metadata, "spec": spec})).unwrap()
    };
    let selector = json!({"matchLabels": {"app": "web"}});
    let term = json!([{"labelSelector": selector, "topologyKey": "zone"}]);
    let spread = |action: &str| {
        json!({"containers": [], "topologySpreadConstraints":
            [{"maxSkew": 1, "labelSelector": selector, "topologyKey": "zone", "whenUnsatisfiable": action}]})
    };
    let affinity = |kind: &str| {
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": term});
        json!({"containers": [], "affinity": {kind: terms}})
    };
    let look = PodLabels::of(&pod(json!({"containers": []})));
    let table = [
        (affinity("podAffinity"), true),
        (affinity("podAntiAffinity"), false),
        (spread("DoNotSchedule"), true),
        (spread("ScheduleAnyway"), false),
    ];
    for (spec, expected) in table {
        assert_eq!(
            waits_for(&pod(spec.clone()), &look, &ObjectCache::default()),
            expected,
            "{spec}"
        );
    }
}
