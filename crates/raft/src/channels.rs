//! Adapters of tokio's channels to openraft's traits.

use std::future::Future;
use std::ops::RangeInclusive;

use openraft::rt::mpsc::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use openraft::rt::oneshot::{Oneshot, OneshotSender};
use openraft::rt::watch::{self as rt, Watch, WatchReceiver, WatchSender};
use openraft::rt::{OptionalSend, OptionalSync};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// A bounded queue with many senders and one receiver.
pub struct Queue;

/// The sending half of a [`Queue`].
pub struct QueueSender<T>(mpsc::Sender<T>);
/// The receiving half of a [`Queue`].
pub struct QueueReceiver<T>(mpsc::Receiver<T>);
/// A sender that does not keep its [`Queue`] open.
pub struct WeakQueueSender<T>(mpsc::WeakSender<T>);

impl Mpsc for Queue {
    type Sender<T: OptionalSend> = QueueSender<T>;
    type Receiver<T: OptionalSend> = QueueReceiver<T>;
    type WeakSender<T: OptionalSend> = WeakQueueSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (QueueSender(sender), QueueReceiver(receiver))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        QueueSender(self.0.clone())
    }
}

impl<T: OptionalSend> MpscSender<Queue, T> for QueueSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.0.send(message).await.map_err(|error| SendError(error.0))
    }

    fn downgrade(&self) -> WeakQueueSender<T> {
        WeakQueueSender(self.0.downgrade())
    }
}

impl<T> Clone for WeakQueueSender<T> {
    fn clone(&self) -> Self {
        WeakQueueSender(self.0.clone())
    }
}

impl<T: OptionalSend> MpscWeakSender<Queue, T> for WeakQueueSender<T> {
    fn upgrade(&self) -> Option<QueueSender<T>> {
        self.0.upgrade().map(QueueSender)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for QueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        self.0.recv()
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

/// A channel for a single message.
pub struct OneshotChannel;

/// The sending half of a oneshot channel.
pub struct OneshotTx<T>(oneshot::Sender<T>);

impl Oneshot for OneshotChannel {
    type Sender<T: OptionalSend> = OneshotTx<T>;
    type Receiver<T: OptionalSend> = oneshot::Receiver<T>;
    type ReceiverError = oneshot::error::RecvError;

    fn channel<T: OptionalSend>() -> (OneshotTx<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (OneshotTx(sender), receiver)
    }
}

impl<T: OptionalSend> OneshotSender<T> for OneshotTx<T> {
    fn send(self, message: T) -> Result<(), T> {
        self.0.send(message)
    }
}

/// A channel that keeps only the newest value.
pub struct WatchChannel;

/// The sending half of a watch channel.
pub struct WatchTx<T>(watch::Sender<T>);
/// The receiving half of a watch channel.
pub struct WatchRx<T>(watch::Receiver<T>);

impl Watch for WatchChannel {
    type Sender<T: OptionalSend + OptionalSync> = WatchTx<T>;
    type Receiver<T: OptionalSend + OptionalSync> = WatchRx<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (WatchTx<T>, WatchRx<T>) {
        let (sender, receiver) = watch::channel(first);
        (WatchTx(sender), WatchRx(receiver))
    }
}

impl<T> Clone for WatchTx<T> {
    fn clone(&self) -> Self {
        WatchTx(self.0.clone())
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<WatchChannel, T> for WatchTx<T> {
    fn send(&self, value: T) -> Result<(), rt::SendError<T>> {
        self.0.send(value).map_err(|error| rt::SendError(error.0))
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.0.send_if_modified(modify)
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn subscribe(&self) -> WatchRx<T> {
        WatchRx(self.0.subscribe())
    }
}

impl<T> Clone for WatchRx<T> {
    fn clone(&self) -> Self {
        WatchRx(self.0.clone())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<WatchChannel, T> for WatchRx<T> {
    async fn changed(&mut self) -> Result<(), rt::RecvError> {
        self.0.changed().await.map_err(|_| rt::RecvError(()))
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.0.borrow_and_update()
    }
}
