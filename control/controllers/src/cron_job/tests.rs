use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{at, now, stamp};
use crate::simulation::Simulation;

fn cron_job(spec: &Value) -> Value {
    let container = json!({"name": "c", "image": "i"});
    let template = json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    let mut cron_job = json!({
        "kind": "CronJob",
        "metadata": {"name": "tick", "namespace": "a", "creationTimestamp": stamp(-30)},
        "spec": {"schedule": "* * * * *", "jobTemplate": template},
    });
    cron_job["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    cron_job
}

fn key() -> Key {
    Key::new("a", "tick")
}

fn finish(simulation: &mut Simulation, condition: &str) {
    let running: Vec<Key> = simulation
        .cluster
        .jobs
        .iter()
        .filter(|job| outcome(job).is_none())
        .map(|job| job.key())
        .collect();
    let time = simulation.now.to_string();
    let conditions = json!([{"type": condition, "status": "True"}]);
    let status = json!({"startTime": time, "completionTime": time, "conditions": conditions});
    for job in running {
        simulation.edit(&Resource::JOB, &job, &json!({"status": status}));
    }
}

#[test]
fn a_due_job_is_started_once() {
    let mut simulation = Simulation::new([cron_job(&json!({"timeZone": "Europe/Berlin"}))]);
    // 12:00 UTC on 1 January 2026 in minutes.
    assert_eq!(
        simulation.settle(&CronJobs::default(), &key()),
        ["create Job tick-29454480"]
    );

    let job = simulation.cluster.jobs.iter().next().unwrap();
    assert_eq!(
        job.annotation(SCHEDULED_AT),
        Some("2026-01-01T13:00:00+01:00")
    );

    let status = simulation.get(&KIND, &key()).unwrap()["status"].clone();
    assert_eq!(
        (&status["lastScheduleTime"], &status["active"][0]["name"]),
        (&json!(stamp(0)), &json!(job.name()))
    );

    let plan =
        CronJobs::default().reconcile(&simulation.cluster, &key(), &Attempt::default(), now());
    assert_eq!(
        plan,
        Plan {
            wake_at: Some(at(60)),
            ..Plan::nothing()
        }
    );
}

#[test]
fn after_a_week_only_the_latest_job_is_started() {
    let mut simulation = Simulation::new([cron_job(&json!({"schedule": "0,30 12 * * *"}))]);
    simulation.now = at((7 * 24 + 6) * 3600);
    let minute = 29_454_480 + 7 * 24 * 60 + 30;
    assert_eq!(
        simulation.settle(&CronJobs::default(), &key()),
        [format!("create Job tick-{minute}")]
    );
}

#[test]
fn a_schedule_goes_on_after_the_clock_is_set_back_and_repeats_no_job() {
    const DAY_S: i64 = 24 * 3600;
    let mut simulation = Simulation::new([cron_job(&json!({}))]);

    for (second, expected) in [
        (DAY_S, &["create Job tick-29455920"][..]),
        (DAY_S - 70, &[]),
        (DAY_S - 60, &[]),
        (10, &[]),
        (60, &["create Job tick-29454481"]),
        (DAY_S, &[]),
    ] {
        simulation.now = at(second);
        assert_eq!(
            simulation.settle(&CronJobs::default(), &key()),
            expected,
            "{second}"
        );
    }
}

#[test]
fn an_interval_counts_from_the_last_time() {
    let simulation = Simulation::new([cron_job(&json!({"schedule": "@every 10m"}))]);
    let plan =
        CronJobs::default().reconcile(&simulation.cluster, &key(), &Attempt::default(), now());
    assert_eq!(plan.wake_at, Some(at(570)));
}

#[test]
fn the_concurrency_policy_decides_about_a_running_job() {
    for (policy, expected) in [
        ("Allow", vec!["create Job tick-29454481"]),
        ("Forbid", vec![]),
        (
            "Replace",
            vec!["delete Job tick-29454480", "create Job tick-29454481"],
        ),
    ] {
        let mut simulation = Simulation::new([cron_job(&json!({"concurrencyPolicy": policy}))]);
        simulation.settle(&CronJobs::default(), &key());
        simulation.now = at(60);
        assert_eq!(
            simulation.settle(&CronJobs::default(), &key()),
            expected,
            "{policy}"
        );
    }
}

#[test]
fn suspended_and_late_jobs_do_not_start() {
    for spec in [
        json!({"suspend": true}),
        json!({"startingDeadlineSeconds": 20}),
        json!({"schedule": "never"}),
    ] {
        let mut simulation = Simulation::new([cron_job(&spec)]);
        simulation.now = at(50);
        assert!(
            simulation.settle(&CronJobs::default(), &key()).is_empty(),
            "{spec}"
        );
    }
}

#[test]
fn finished_jobs_are_kept_up_to_the_history_limits() {
    let mut simulation = Simulation::new([cron_job(&json!({"successfulJobsHistoryLimit": 2}))]);
    for minute in 0..6 {
        simulation.now = at(minute * 60);
        simulation.settle(&CronJobs::default(), &key());
        finish(
            &mut simulation,
            if minute % 2 == 0 {
                "Complete"
            } else {
                "Failed"
            },
        );
    }
    simulation.settle(&CronJobs::default(), &key());
    let kept: Vec<&str> = simulation
        .cluster
        .jobs
        .iter()
        .map(|job| &job.name()["tick-294544".len()..])
        .collect();

    assert_eq!(kept, ["82", "84", "85"]);
    assert_eq!(
        simulation.get(&KIND, &key()).unwrap()["status"]["lastSuccessfulTime"],
        stamp(240)
    );
}

#[test]
fn an_edited_schedule_waits_for_its_next_time_or_another_change() {
    let controller = CronJobs::default();
    let mut simulation = Simulation::new([cron_job(&json!({"schedule": "30 * * * *"}))]);
    simulation.settle(&controller, &key());

    simulation.now = at(600);
    simulation.edit(&KIND, &key(), &json!({"spec": {"schedule": "5 * * * *"}}));
    assert_eq!(simulation.settle(&controller, &key()), [""; 0]);

    simulation.now = at(3900);
    assert_eq!(
        simulation.settle(&controller, &key()),
        ["create Job tick-29454545"]
    );

    simulation.now = at(4200);
    for (spec, jobs) in [
        (json!({"schedule": "6 * * * *"}), 0),
        (json!({"suspend": false}), 1),
    ] {
        simulation.edit(&KIND, &key(), &json!({"spec": spec}));
        assert_eq!(simulation.settle(&controller, &key()).len(), jobs);
    }
}

#[test]
fn a_new_job_and_the_deletion_of_an_old_one_do_not_wait_for_each_other() {
    let controller = CronJobs::default();
    let mut simulation = Simulation::new([cron_job(&json!({}))]);
    simulation.settle(&controller, &key());
    finish(&mut simulation, "Failed");
    simulation.settle(&controller, &key());

    simulation.edit(
        &KIND,
        &key(),
        &json!({"spec": {"failedJobsHistoryLimit": 0}}),
    );
    let plan = controller.reconcile(&simulation.cluster, &key(), &Attempt::default(), at(60));

    let first: Vec<_> = plan.batches[0].iter().map(|step| &step.action).collect();
    assert!(matches!(
        first[..],
        [Action::Create { .. }, Action::Delete { .. }]
    ));
}
