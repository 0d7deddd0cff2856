//! The supervisor on a paused clock: backoff, the crash limit, hangs, and isolation between tasks.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test may fail loudly")]

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_actors::directory::Standing;
use featureops_actors::supervisor::{self, Restarts, SUSPENSION, Supervisor, Task};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

fn flag() -> (String, String) {
    ("production".to_owned(), "checkout".to_owned())
}

fn counting(count: &Arc<AtomicU64>) -> Task {
    Task::with("counter", count, |count| async move {
        loop {
            supervisor::sleep(SECOND).await;
            count.fetch_add(1, Relaxed);
        }
    })
}

#[tokio::test(start_paused = true)]
async fn a_crashing_task_backs_off_is_suspended_and_gets_another_attempt() {
    let supervisor = Supervisor::start(Restarts::default()).await.unwrap();
    let began = Instant::now();
    let starts = Arc::new(Mutex::new(Vec::new()));
    let task = Task::with("faulty", &starts, move |starts| async move {
        starts.lock().push(began.elapsed().as_millis() / 100);
        supervisor::crash("injected")
    });

    let handle = supervisor.spawn(task);
    sleep(SUSPENSION).await;
    assert_eq!(*starts.lock(), [0, 1, 3, 7, 15]);
    assert_eq!(
        handle.health().standing,
        Standing::Held {
            reason: "injected".to_owned()
        }
    );

    sleep(SUSPENSION).await;
    assert_eq!(*starts.lock(), [0, 1, 3, 7, 15, 3_015]);
    drop(handle);
    assert!(supervisor.health().is_empty());
    assert_eq!(supervisor.crashes(), [("faulty", 6)].into());
}

#[tokio::test(start_paused = true)]
async fn rare_crashes_never_suspend_a_task() {
    let supervisor = Supervisor::start(Restarts::default()).await.unwrap();
    let handle = supervisor.spawn(Task::new("ends", || supervisor::sleep(40 * SECOND)));
    sleep(1_000 * SECOND).await;
    let health = handle.health();
    assert_eq!((health.standing, health.crashes), (Standing::Running, 24));
    assert_eq!(health.last_crash, "it ended unexpectedly");
}

#[tokio::test(start_paused = true)]
async fn a_hung_task_is_restarted_up_to_the_limit_while_an_idle_one_and_its_flag_go_on() {
    let supervisor = Supervisor::start(Restarts::default()).await.unwrap();
    let count = Arc::default();
    let hung = supervisor.spawn(
        Task::new("hung", std::future::pending)
            .deadline(30 * SECOND)
            .of_flag(flag()),
    );

    let idle = supervisor.spawn(Task::new("idle", || {
        supervisor::idle(std::future::pending())
    }));
    let sibling = supervisor.spawn(counting(&count).of_flag(flag()));
    sleep(29 * SECOND).await;
    assert_eq!(hung.health().crashes, 0);
    sleep(4 * SECOND).await;
    assert_eq!(hung.health().last_crash, "it hung for more than 30 s");
    sleep(167 * SECOND + SECOND / 2).await;
    assert!(matches!(hung.health().standing, Standing::Held { .. }));
    assert_eq!(
        (
            idle.health().crashes,
            sibling.health().crashes,
            count.load(Relaxed)
        ),
        (0, 0, 200)
    );
}

#[tokio::test(start_paused = true)]
async fn a_task_ends_with_its_handle_or_its_supervisor() {
    let supervisor = Supervisor::start(Restarts::default()).await.unwrap();
    let counts: [Arc<AtomicU64>; 3] = Default::default();
    let [first, second, third] = &counts;
    let dropped = supervisor.spawn(counting(first).of_flag(flag()));
    let _kept = [
        supervisor.spawn(counting(second).of_flag(flag())),
        supervisor.spawn(counting(third)),
    ];
    sleep(SECOND * 5 / 2).await;
    drop(dropped);
    sleep(2 * SECOND).await;
    supervisor.stop().await;
    sleep(60 * SECOND).await;
    assert_eq!(counts.map(|count| count.load(Relaxed)), [2, 4, 4]);
}
