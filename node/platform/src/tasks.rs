//! Spawns tasks and passes their results. Tasks and values are boxed so that they share one type, because tokio
//! generates kilobytes of code for each type.

use std::any::Any;

use futures::FutureExt as _;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

/// Starts a task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// A one-shot channel for a boxed value. The future ends with `None` if the sender is dropped.
pub fn boxed_oneshot<T: Send + 'static>()
-> (impl FnOnce(T) + Send + 'static, impl Future<Output = Option<T>> + Send + 'static) {
    let (sender, receiver) = oneshot::channel::<Box<dyn Any + Send>>();
    // The receiver may be gone.
    let send = move |value: T| drop(sender.send(Box::new(value)));
    (send, receiver.map(|value| value.ok().map(|value| *value.downcast::<T>().expect("`send` takes nothing else"))))
}

/// Starts slow or blocking work on the blocking pool.
pub fn spawn_blocking(work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Runs `work` on the blocking pool and returns its result.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (send, done) = boxed_oneshot::<T>();
    let working = spawn_blocking(move || send(work()));
    match done.await {
        Some(done) => done,
        None => match working.await.map_err(JoinError::try_into_panic) {
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The program is exiting before the work began, so no caller needs the result.
            _ => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    #[should_panic(expected = "the disk is gone")]
    async fn a_panic_reaches_the_caller() {
        super::blocking::<()>(|| panic!("the disk is gone")).await;
    }
}
