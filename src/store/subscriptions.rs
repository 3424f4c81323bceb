//! Tells each reader of changes when one of its keys has changed, so that a write wakes no others.
//!
//! A subscription is *idle* or *ready*. An idle one has no unread changes, and waits in an interval
//! tree. A change of one of its keys makes it ready: its reader then reads the history from that
//! index on, and subscribes again. etcd calls these states synced and unsynced. No changes are
//! queued, so a slow reader holds no memory.
//!
//! # Invariants
//! - No change of an idle subscription's keys lies between its start and [`Registry::next`].
//!   So it stays valid however much history is evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_state::StateView;
use bitacora_state::command::txn::KeyRange;
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::Index;
use rb_interval_map::{Interval, IntervalMap};
use tokio::sync::Notify;

use super::Store;

/// How many subscriptions with the same topic may be served in a millisecond. This leaves time for
/// other requests: serving one takes some 10 µs.
const READS_PER_MS: usize = 10;

/// How many changes are matched, or subscriptions woken or removed, before other work gets a turn.
const STEPS_MAX: usize = 512;

/// Identifies a subscription among those of its [`Subscriber`].
pub type SubscriptionId = i64;

/// What makes a subscription ready.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(Interval<Point>);

/// A bound of a [`Topic`]. The log lies before all keys, so that one tree holds both kinds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    Log,
    Key(Vec<u8>),
    End,
}

impl Topic {
    /// Each entry of the log, also one that changes no key.
    pub fn log() -> Self {
        Self(Interval::new(Point::Log, Point::Key(Vec::new())))
    }
}

impl From<KeyRange> for Topic {
    /// The tree refuses empty intervals, so an empty range becomes the empty key, which never
    /// changes.
    fn from(KeyRange { start, end }: KeyRange) -> Self {
        let low = Point::Key(start);
        let high = end.map_or(Point::End, Point::Key);
        if low < high {
            Self(Interval::new(low, high))
        } else {
            KeyRange::single(vec![]).into()
        }
    }
}

/// The subscriptions of a node.
#[derive(Default)]
pub(super) struct Registry {
    /// The entries before this index were matched against the idle subscriptions.
    next: Index,
    /// The entries from `next` to this index are being matched.
    end: Index,
    /// How many items of these entries have been matched.
    matched: usize,
    /// Whether more entries are applied than matched.
    is_behind: bool,
    /// The idle subscriptions, by topic.
    idle: IntervalMap<Point, BTreeMap<WaiterKey, Waiter>>,
    /// The topics in use. Subscriptions with the same topic share one `Arc`, so its reference
    /// count says how many there are.
    topics: BTreeSet<Arc<Topic>>,
    last_subscriber: u64,
}

/// Identifies a subscription among all those of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WaiterKey {
    subscriber: u64,
    id: SubscriptionId,
}

/// An idle subscription.
struct Waiter {
    /// The first entry that its reader wants.
    from: Index,
    inbox: Arc<Inbox>,
}

/// Limits the work that is done while the registry is locked.
struct Steps {
    remaining: usize,
}

/// The work is not finished, and must continue in a later call.
struct OutOfSteps;

impl Steps {
    fn take_one(&mut self) -> Result<(), OutOfSteps> {
        self.remaining = self.remaining.checked_sub(1).ok_or(OutOfSteps)?;
        Ok(())
    }
}

/// The ready subscriptions of a subscriber, each with the index of its first unread change.
#[derive(Default)]
struct Inbox {
    ready: Mutex<BTreeMap<SubscriptionId, Index>>,
    on_ready: Notify,
}

impl Inbox {
    fn push(&self, id: SubscriptionId, from: Index) {
        lock(&self.ready).insert(id, from);
        self.on_ready.notify_one();
    }
}

impl Registry {
    /// Matches the entries that were applied since the last call, in at most [`STEPS_MAX`].
    fn advance(&mut self, state: &StateView) {
        let mut steps = Steps {
            remaining: STEPS_MAX,
        };
        while self.next < state.next_index() {
            if self.next == self.end {
                self.end = state.next_index();
                self.matched = 0;
            }
            if !self.idle.is_empty() && self.match_entries(state, &mut steps).is_err() {
                break;
            }
            self.next = self.end;
        }
        self.is_behind = self.next < state.next_index();
    }

    /// Continues to match the entries from `next` to `end` against the idle subscriptions.
    fn match_entries(&mut self, state: &StateView, steps: &mut Steps) -> Result<(), OutOfSteps> {
        let from = self.next;
        let end = self.end;
        self.wake(&Topic::log(), from, steps)?;
        let Some(items) = state.recent_items(from, self.matched) else {
            // The changes are no longer in memory. Wake all readers, which find them on disk.
            return self.wake(&KeyRange::all().into(), from, steps);
        };
        for item in items.take_while(|item| item.index() < end) {
            if self.idle.is_empty() {
                break;
            }
            steps.take_one()?;
            if let Some(change) = item.as_change() {
                self.wake(&KeyRange::from(&change.key).into(), change.index, steps)?;
            }
            self.matched += 1;
        }
        Ok(())
    }

    /// Wakes the idle subscriptions that overlap `changed`, for a change in the entry `at`.
    fn wake(&mut self, changed: &Topic, at: Index, steps: &mut Steps) -> Result<(), OutOfSteps> {
        // Each interval takes at least one step. With one more than there are steps, the loop
        // notices that work is left.
        let intervals: Vec<_> = self
            .idle
            .filter_iter(&changed.0)
            .take(steps.remaining + 1)
            .map(|(interval, _)| interval.clone())
            .collect();
        for interval in intervals {
            let Some(waiters) = self.idle.get_mut(&interval) else {
                continue;
            };
            while let Some(first) = waiters.first_entry() {
                steps.take_one()?;
                let (key, waiter) = first.remove_entry();
                waiter.inbox.push(key.id, waiter.from.max(at));
            }
            self.idle.remove(&interval);
        }
        Ok(())
    }

    fn insert(&mut self, key: WaiterKey, topic: &Topic, waiter: Waiter) {
        if let Some(waiters) = self.idle.get_mut(&topic.0) {
            waiters.insert(key, waiter);
        } else {
            self.idle.insert(topic.0.clone(), [(key, waiter)].into());
        }
    }

    fn remove(&mut self, key: WaiterKey, topic: &Arc<Topic>) {
        if let Some(waiters) = self.idle.get_mut(&topic.0)
            && waiters.remove(&key).is_some()
            && waiters.is_empty()
        {
            self.idle.remove(&topic.0);
        }
        // If only the set and the caller have the topic, no other subscription uses it.
        if Arc::strong_count(topic) == 2 {
            self.topics.remove(topic);
        }
    }
}

struct Subscription {
    topic: Arc<Topic>,
    /// The index at which it was last resumed.
    resumed_at: Index,
}

/// The subscriptions of one reader. Dropping it ends them.
pub struct Subscriber {
    store: Store,
    number: u64,
    inbox: Arc<Inbox>,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    /// The subscription that was taken last.
    cursor: SubscriptionId,
}

impl Subscriber {
    /// Adds a subscription for the changes from the entry `from` on. The id must be free.
    pub fn subscribe(&mut self, id: SubscriptionId, topic: impl Into<Topic>, from: Index) {
        let mut registry = self.store.registry();
        let topic = topic.into();
        let topic = registry
            .topics
            .get(&topic)
            .cloned()
            .unwrap_or_else(|| Arc::new(topic));
        registry.topics.insert(topic.clone());
        drop(registry);
        self.subscriptions.insert(
            id,
            Subscription {
                topic,
                resumed_at: from,
            },
        );
        self.resume(id, from);
    }

    /// Ends a subscription, if it exists.
    pub fn unsubscribe(&mut self, id: SubscriptionId) {
        let mut registry = lock(&self.store.inner.subscriptions);
        let Some(subscription) = self.subscriptions.remove(&id) else {
            return;
        };
        let key = WaiterKey {
            subscriber: self.number,
            id,
        };
        registry.remove(key, &subscription.topic);
        lock(&self.inbox.ready).remove(&id);
    }

    /// Takes a ready subscription, each in turn, with the index from which to read. It stays
    /// inactive until [`Self::resume`].
    pub fn take_ready(&mut self) -> Option<(SubscriptionId, Index)> {
        let mut ready = lock(&self.inbox.ready);
        let after = ready
            .range(self.cursor..)
            .find(|(id, _)| **id != self.cursor);
        let (id, _) = after.or(ready.first_key_value())?;
        self.cursor = *id;
        ready.remove_entry(&self.cursor)
    }

    /// Continues a subscription whose reader has all changes before `from`.
    pub fn resume(&mut self, id: SubscriptionId, from: Index) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else {
            return;
        };
        subscription.resumed_at = from;
        let mut registry = self.store.registry();
        if from < registry.end {
            // The registry is past some entries that the reader has not seen.
            self.inbox.push(id, from);
            return;
        }
        let key = WaiterKey {
            subscriber: self.number,
            id,
        };
        let waiter = Waiter {
            from,
            inbox: self.inbox.clone(),
        };
        registry.insert(key, &subscription.topic, waiter);
    }

    /// The index after the last applied entry, if no subscription has unread changes.
    pub fn caught_up_to(&self) -> Option<Index> {
        let registry = self.store.registry();
        (!registry.is_behind && lock(&self.inbox.ready).is_empty()).then_some(registry.next)
    }

    /// The index before which a subscription has no unread changes. It may be in the future.
    pub fn position(&self, id: SubscriptionId) -> Option<Index> {
        let registry = self.store.registry();
        let subscription = self.subscriptions.get(&id)?;
        let first_unread = lock(&self.inbox.ready).get(&id).copied();
        Some(first_unread.unwrap_or(registry.next.max(subscription.resumed_at)))
    }

    /// Waits until a subscription is ready. Cancel-safe.
    pub async fn wait_until_ready(&self) {
        while lock(&self.inbox.ready).is_empty() {
            self.inbox.on_ready.notified().await;
        }
    }

    /// How long a reader should wait between two reads. It grows with the number of subscriptions
    /// that have the same topic, because a write wakes them all.
    pub fn read_interval(&self, id: SubscriptionId) -> Duration {
        let readers = self
            .subscriptions
            .get(&id)
            .map_or(0, |subscription| Arc::strong_count(&subscription.topic));
        Duration::from_millis((readers / READS_PER_MS) as u64)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let store = self.store.clone();
        let subscriber = self.number;
        let mut rest = std::mem::take(&mut self.subscriptions).into_iter();
        // Returns whether subscriptions are left.
        let mut remove_some = move || {
            let mut registry = lock(&store.inner.subscriptions);
            for (id, subscription) in rest.by_ref().take(STEPS_MAX) {
                registry.remove(WaiterKey { subscriber, id }, &subscription.topic);
            }
            rest.len() > 0
        };
        if remove_some() {
            self.store
                .inner
                .tasks
                .spawn("unsubscribe", OnError::Log, async move {
                    while remove_some() {
                        tokio::task::yield_now().await;
                    }
                });
        }
    }
}

impl Store {
    /// A subscriber without subscriptions.
    pub fn subscriber(&self) -> Subscriber {
        let mut registry = lock(&self.inner.subscriptions);
        registry.last_subscriber += 1;
        Subscriber {
            store: self.clone(),
            number: registry.last_subscriber,
            inbox: Arc::default(),
            subscriptions: BTreeMap::new(),
            cursor: SubscriptionId::MIN,
        }
    }

    /// A subscriber with one subscription, whose id is 0.
    pub fn subscribe(&self, topic: impl Into<Topic>, from: Index) -> Subscriber {
        let mut subscriber = self.subscriber();
        subscriber.subscribe(0, topic, from);
        subscriber
    }

    /// Starts the task that wakes subscribers when entries are applied.
    pub fn spawn_subscription_task(&self, tasks: &Tasks) {
        let store = self.clone();
        let mut applied = self.watch_applied();
        // Cancel-safe: the registry is consistent after each step.
        tasks.spawn_until_stopped("subscriptions", OnError::StopNode, async move {
            while applied.changed().await.is_ok() {
                while store.registry().is_behind {
                    tokio::task::yield_now().await;
                }
            }
        });
    }

    /// The registry, brought up to the last applied entry unless that takes long.
    fn registry(&self) -> LockGuard<'_, Registry> {
        let mut registry = lock(&self.inner.subscriptions);
        self.with_state(|state| registry.advance(state));
        registry
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::Key;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_change_wakes_exactly_the_idle_subscriptions_of_its_key(
            steps in vec(("[a-d]{0,3}", proptest::option::of("[a-d]{0,3}"), 0..8_u8), 1..400),
        ) {
            let mut registry = Registry::default();
            let inbox = Arc::new(Inbox::default());
            let waiter_key = |id| WaiterKey { subscriber: 0, id };
            let mut idle: BTreeMap<SubscriptionId, KeyRange> = BTreeMap::new();
            for (id, (start, end, action)) in (0..).zip(steps) {
                if action == 0 && let Ok(key) = Key::new(&start) {
                    let changed = KeyRange::from(&key).into();
                    let at = Index::default();
                    while registry.wake(&changed, at, &mut Steps { remaining: 2 }).is_err() {}
                    let woken = std::mem::take(&mut *lock(&inbox.ready));
                    let expected = idle.extract_if(.., |_, keys| keys.contains(&key));
                    prop_assert!(woken.into_keys().eq(expected.map(|(id, _)| id)));
                } else if action == 1 && let Some((id, keys)) = idle.pop_first() {
                    registry.remove(waiter_key(id), &Arc::new(keys.into()));
                } else {
                    // Most ranges are narrow, so that the tree grows.
                    let narrow = KeyRange::prefix(start.clone().into()).end;
                    let end = if action == 2 { end.map(Vec::from) } else { narrow };
                    let keys = KeyRange { start: start.into(), end };
                    let waiter = Waiter { from: Index::default(), inbox: inbox.clone() };
                    registry.insert(waiter_key(id), &keys.clone().into(), waiter);
                    idle.insert(id, keys);
                }
            }
        }
    }
}
