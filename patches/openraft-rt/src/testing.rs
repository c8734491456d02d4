//! A test suite for runtimes. It has the name of upstream's suite, but the tests are Remora's own.

use std::future::{pending, ready};
use std::marker::PhantomData;
use std::time::Duration;

use crate::{
    AsyncRuntime, Instant, Mpsc, MpscReceiver, MpscSender, MpscWeakSender, Mutex, Oneshot,
    OneshotSender, Select2, Select3, Select4, TryRecvError, Watch, WatchReceiver, WatchSender,
};

const SHORT: Duration = Duration::from_millis(1);

/// Panics where a runtime does not do what openraft takes for granted.
pub struct Suite<R>(PhantomData<R>);

impl<R: AsyncRuntime> Suite<R> {
    pub fn test_all() {
        R::run(async {
            Self::tasks_and_time().await;
            Self::the_first_of_several_wins().await;
            Self::cancelled_futures_end().await;
            Self::messages_arrive_in_order().await;
            Self::a_buffer_has_no_sender_wait().await;
            Self::watchers_see_the_newest_value().await;
        });
    }

    async fn tasks_and_time() {
        let begun = R::Instant::now();
        R::sleep(SHORT).await;
        R::sleep_until(begun + SHORT).await;
        assert!(begun.elapsed() >= SHORT);
        assert_eq!(begun.saturating_duration_since(begun + SHORT), Duration::ZERO);
        assert!(R::timeout(SHORT, pending::<()>()).await.is_err());
        assert_eq!(R::timeout_at(begun, ready(7)).await.ok(), Some(7));
        assert_eq!(R::spawn(async { 7 }).await.ok(), Some(7));
        assert_eq!(R::spawn_blocking(|| 7).await.ok(), Some(7));
        let lock = R::Mutex::new(1);
        *lock.lock().await += 1;
        assert_eq!(*lock.lock().await, 2);
    }

    async fn the_first_of_several_wins() {
        assert_eq!(R::select2(ready(1), ready(2)).await, Select2::First(1));
        assert_eq!(R::select2(pending::<()>(), ready(2)).await, Select2::Second(2));
        let third = R::select3(pending::<()>(), pending::<()>(), ready(3)).await;
        assert_eq!(third, Select3::Third(3));
        let fourth = R::select4(pending::<()>(), pending::<()>(), pending::<()>(), ready(4)).await;
        assert_eq!(fourth, Select4::Fourth(4));
    }

    async fn cancelled_futures_end() {
        let (handle, future) = R::cancellable(ready(1));
        assert_eq!(future.await, Some(1));
        drop(handle);
        let (handle, future) = R::cancellable(ready(1));
        drop(handle);
        assert_eq!(future.await, None);
        assert_eq!(R::cancellable_by(ready(1), ready(())).await, None);
    }

    async fn messages_arrive_in_order() {
        assert!(R::Mpsc::buffer_size_range().contains(&1));
        let (sender, mut receiver) = R::Mpsc::channel(2);
        let weak = sender.downgrade();
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
        let soon = R::Instant::now() + SHORT;
        assert_eq!(R::mpsc_recv_deadline(&mut receiver, soon).await, Err(TryRecvError::Empty));
        for number in [1, 2] {
            assert!(sender.send(number).await.is_ok());
        }
        let mut receiver = receiver.peekable();
        assert_eq!(receiver.try_peek(), Ok(&1));
        assert_eq!((receiver.recv().await, receiver.try_recv()), (Some(1), Ok(2)));
        assert!(weak.upgrade().is_some());
        drop(sender);
        assert!(weak.upgrade().is_none());
        assert_eq!(receiver.recv().await, None);
        let (once, waiting) = R::Oneshot::channel();
        assert!(once.send(7).is_ok());
        assert_eq!(waiting.await.ok(), Some(7));
    }

    async fn a_buffer_has_no_sender_wait() {
        let (sender, receiver) = R::Mpsc::channel(1);
        let mut receiver = receiver.with_unbounded_buffer::<R>();
        for number in 0..100 {
            assert!(sender.send(number).await.is_ok());
        }
        drop(sender);
        for number in 0..100 {
            assert_eq!(receiver.recv().await, Some(number));
        }
        assert_eq!(receiver.recv().await, None);
    }

    async fn watchers_see_the_newest_value() {
        let (sender, mut receiver) = R::Watch::channel(1);
        assert!(sender.send_if_greater(3) && !sender.send_if_greater(2));
        assert!(sender.send_if_different(2) && !sender.send_if_different(2));
        assert!(receiver.changed().await.is_ok());
        assert_eq!(*receiver.borrow_and_update(), 2);
        assert!(sender.send(5).is_ok());
        assert_eq!(receiver.wait_until_ge(&4).await, Ok(5));
        assert_eq!((*sender.borrow_watched(), *sender.subscribe().borrow_watched()), (5, 5));
        drop(sender);
        assert!(receiver.wait_until(|value| *value > 5).await.is_err());
    }
}
