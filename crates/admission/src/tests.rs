//! Tests the sharing of each resource through the public interface.

use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::*;

const MIB: usize = 1 << 20;

fn admission() -> Admission {
    with_memory(ProcessMemory::new(0, || None))
}

fn with_memory(memory: ProcessMemory) -> Admission {
    let capacity = Capacity {
        memory_bytes: 64 << 20,
        sockets: 16,
    };
    Admission::new(capacity, memory, Arc::default(), Tasks::new())
}

fn tenant(name: &str) -> Tenant {
    Tenant::Token(name.parse().unwrap())
}

/// A connection with a request in progress.
fn request(admission: &Admission, name: &str, class: Class) -> (Account, Budget, Permit) {
    let account = admission.open_account(Tenant::Anonymous);
    let busy = account.begin_request(1, OnShortage::Overdraw).unwrap();
    (account.clone(), account.budget(tenant(name), class), busy)
}

fn is_evicted(account: &Account) -> bool {
    account.evicted().now_or_never().is_some()
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test]
async fn one_tenant_may_use_everything_but_the_reserves_of_higher_classes() {
    let admission = admission();
    let (_, watch, _busy) = request(&admission, "app", Class::LongLived);
    let watches = watch.acquire(47 * MIB).unwrap();
    assert_eq!(
        watch.acquire(2 * MIB).err(),
        Some(Exhausted(Resource::Memory))
    );
    let _put = watch.with_class(Class::Regular).acquire(8 * MIB).unwrap();
    assert!(watch.with_class(Class::Regular).acquire(2 * MIB).is_err());
    let _unlock = watch.with_class(Class::Critical).acquire(8 * MIB).unwrap();
    assert_eq!(admission.last_shortage().unwrap().tenant, tenant("app"));
    drop(watches);
    assert!(watch.acquire(30 * MIB).is_ok());
}

#[tokio::test]
async fn streams_that_wait_for_memory_leave_room_for_the_requests_of_others() {
    let admission = admission();
    let (account, stream, _busy) = request(&admission, "reader", Class::LongLived);
    let next_chunk = || stream.has_memory().then(|| stream.overdraw(MIB));
    let chunks: Vec<_> = std::iter::from_fn(next_chunk).collect();
    assert!(chunks.len() > 48, "more than idle streams may hold");

    let (_, other, _busy) = request(&admission, "writer", Class::Regular);
    assert!(other.acquire(2 * MIB).is_ok() && other.has_memory());
    assert!(!is_evicted(&account));
}

#[tokio::test]
async fn a_stream_does_not_wait_for_memory_that_no_stream_holds() {
    let admission = admission();
    let (_, stream, _busy) = request(&admission, "reader", Class::LongLived);
    let _connections = stream.with_class(Class::Regular).acquire(55 * MIB).unwrap();
    assert!(stream.has_memory());
    let chunk = stream.overdraw(MIB * 3 / 4);
    assert!(!stream.has_memory());
    drop(chunk);
    assert!(stream.has_memory());
}

#[tokio::test]
async fn a_small_tenant_evicts_the_largest_one_and_never_the_reverse() {
    let admission = admission();
    let hog = |bytes| {
        let (account, budget, busy) = request(&admission, "hog", Class::Regular);
        (account, budget.acquire(bytes), busy)
    };
    let small = hog(20 * MIB);
    let large = hog(35 * MIB);
    let (victim, budget, _busy) = request(&admission, "app", Class::Regular);
    let _held = budget.acquire(10 * MIB).unwrap();
    assert_eq!([&small.0, &large.0].map(is_evicted), [false, true]);
    assert!(hog(35 * MIB).1.is_err() && !is_evicted(&victim));
    drop((small, large));
    assert_eq!(
        lock(&admission.0.ledger).used(Pool::Memory),
        10 * MIB as u64 + 1
    );
}

#[tokio::test]
async fn busy_anonymous_connections_keep_nobody_out_and_nodes_are_never_evicted() {
    let admission = admission();
    let connect = || {
        let account = admission.open_account(Tenant::Anonymous);
        let permits = (
            account.admit_connection(1).unwrap(),
            account.begin_request(1, OnShortage::Refuse),
        );
        (account, permits)
    };
    let node = connect();
    let client = connect();
    node.0.identify(&Tenant::Node);
    client.0.identify(&tenant("app"));
    let flood: Vec<_> = (0..100).map(|_| connect()).collect();
    assert!(!is_evicted(&node.0) && !is_evicted(&client.0));
    assert_eq!(
        flood.iter().position(|(account, _)| !is_evicted(account)),
        Some(100 - 14)
    );
}

#[tokio::test]
async fn an_anonymous_connection_ends_when_it_exceeds_its_allowance() {
    let account = admission().open_account(Tenant::Anonymous);
    let _requests = account.begin_request(2 * MIB, OnShortage::Refuse).unwrap();
    drop(account.budget(Tenant::Anonymous, Class::Critical));
    assert!(is_evicted(&account));
}

#[tokio::test(start_paused = true)]
async fn work_waits_only_behind_its_own_tenant_and_class() {
    let admission = admission();
    let (_, hog, _busy) = request(&admission, "hog", Class::Regular);
    let (_, app, _busy) = request(&admission, "app", Class::Regular);
    let heavy = hog.acquire_work(250_000, soon()).await.unwrap();
    assert!(app.acquire_work(1, soon()).await.is_ok());
    assert!(
        hog.with_class(Class::Critical)
            .acquire_work(1, soon())
            .await
            .is_ok()
    );
    let started = Instant::now();
    assert!(
        hog.acquire_work(1, started + Duration::from_secs(1))
            .await
            .is_err()
    );
    drop(heavy);
    assert!(hog.acquire_work(1, soon()).await.is_ok());
    assert_eq!(
        started.elapsed().as_secs(),
        2,
        "it pauses as long as it has worked"
    );
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_polls_does_not_delay_another_tenant() {
    let admission = admission();
    let polls = AtomicU32::new(0);
    let run = async |name| {
        let (_, budget, _busy) = request(&admission, name, Class::Regular);
        let poll = pin!(async { polls.fetch_add(1, Ordering::Relaxed) });
        budget.schedule(poll).await
    };
    let names = std::iter::repeat_n("hog", 5000).chain(["app"]);
    let order = join_all(names.map(run)).await;
    assert!(order[5000] < 1000, "{} polls came first", order[5000]);
    assert!(order[..5000].is_sorted());
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_new_streams_does_not_delay_another_tenant() {
    let admission = admission();
    let (hog, ..) = request(&admission, "hog", Class::Regular);
    let (app, ..) = request(&admission, "app", Class::Regular);
    let polls = AtomicU32::new(0);
    let run = async |account: &Account| {
        account.wait_for_turn().await;
        polls.fetch_add(1, Ordering::Relaxed)
    };
    let accounts = std::iter::repeat_n(&hog, 5000).chain([&app]);
    let order = join_all(accounts.map(run)).await;
    assert!(order[5000] < 1000, "{} polls came first", order[5000]);
}

/// How many turns of the runtime pass until each of many streams has been polled.
async fn turns_of_fan_out(budget: &Budget) -> u32 {
    let streams = (0..5000).map(|_| async { budget.schedule(pin!(async {})).await });
    let mut fan_out = pin!(join_all(streams));
    let mut turns = 0;
    while fan_out.as_mut().now_or_never().is_none() {
        tokio::task::yield_now().await;
        turns += 1;
    }
    turns
}

#[tokio::test(start_paused = true)]
async fn streams_yield_more_often_while_their_tenant_has_a_request_in_progress() {
    let (_, streams, _busy) = request(&admission(), "app", Class::LongLived);
    let write = streams.with_class(Class::Regular).scheduled();
    let beside_write = turns_of_fan_out(&streams).await;
    drop(write);
    let alone = turns_of_fan_out(&streams).await;
    assert!(beside_write > 2 * alone, "{beside_write} and {alone} turns");
}

#[tokio::test(start_paused = true)]
async fn an_idle_body_that_is_polled_twice_at_a_time_stops_being_woken() {
    let (_, budget, _busy) = request(&admission(), "app", Class::LongLived);
    let mut scheduled = budget.scheduled().unwrap();
    let mut wakes = 0;
    let idle = std::future::poll_fn(|cx| {
        // The first polls use up a slice.
        for _ in 0..if wakes == 0 { 1000 } else { 2 } {
            let _ = scheduled.poll(cx, |_| Poll::<()>::Pending);
        }
        wakes += 1;
        if wakes < 100 {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    });
    assert!(
        tokio::time::timeout_at(soon(), idle).await.is_err(),
        "it keeps the thread busy"
    );
}

#[tokio::test(start_paused = true)]
async fn near_the_limit_of_the_process_only_critical_requests_pass_and_streams_end() {
    static USED: AtomicU32 = AtomicU32::new(800);
    let measure = || Some(USED.load(Ordering::Relaxed).into());
    let admission = with_memory(ProcessMemory::new(1000, measure));
    let (account, budget, _busy) = request(&admission, "app", Class::Regular);
    assert_eq!(budget.admit(), Err(Exhausted(Resource::ProcessMemory)));
    assert_eq!(budget.wait_for_memory().await, budget.admit());
    budget.with_class(Class::Critical).admit().unwrap();
    account
        .budget(Tenant::Node, Class::Regular)
        .admit()
        .unwrap();
    USED.store(799, Ordering::Relaxed);
    budget
        .wait_for_memory()
        .await
        .and_then(|()| budget.admit())
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_client_is_a_rival() {
    for rival in ["token:other", "cert:kube", "address:127.0.0.1"] {
        let admission = admission();
        let rival = Tenant::parse_client(rival).unwrap();
        drop(
            admission
                .open_account(Tenant::Anonymous)
                .budget(rival, Class::Regular),
        );
        assert_eq!(lock(&admission.0.ledger).rivals(&tenant("flood")), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn memory_is_exhausted_if_it_was_low_and_then_stays_near_the_limit_or_grows_on_a_follower() {
    // Percent in the first 2 s and afterwards, and the second in which the wait ends.
    for (first, then, is_follower, wanted_s) in [
        (50, 79, true, None),
        (50, 80, true, Some(11)),
        (50, 90, false, Some(11)),
        (50, 90, true, Some(2)),
        (75, 90, true, None),
    ] {
        let start = Instant::now();
        let measure = move || {
            Some(if start.elapsed().as_secs() < 2 {
                first
            } else {
                then
            })
        };
        let memory = ProcessMemory::new(100, measure);
        let wait = memory.wait_until_exhausted(|| is_follower);
        let ended = tokio::time::timeout(Duration::from_mins(1), wait).await;
        assert_eq!(
            ended.ok().map(|()| start.elapsed().as_secs()),
            wanted_s,
            "{first}, {then}"
        );
    }
}
