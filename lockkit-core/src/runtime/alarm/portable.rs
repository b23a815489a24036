//! A tokio timer, for systems without `timerfd`. It may not advance during system suspend.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::types::BootInstant;

pub(in crate::runtime) struct Alarm(Arc<watch::Sender<u64>>);

impl Alarm {
    pub(in crate::runtime) fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(watch::Sender::new(u64::MAX))))
    }

    pub(in crate::runtime) fn set(&self, nanos: u64) {
        self.0.send_replace(nanos);
    }

    pub(in crate::runtime) fn listen(&self) -> Listener {
        Listener(self.0.subscribe())
    }
}

pub(in crate::runtime) struct Listener(watch::Receiver<u64>);

impl Listener {
    pub(in crate::runtime) async fn fired(&mut self) {
        loop {
            let at = *self.0.borrow_and_update();
            let left = BootInstant::from_nanos(at).since(BootInstant::now());
            // Long sleeps are split, because tokio's timer has a maximum duration.
            tokio::select! {
                () = tokio::time::sleep(left.min(Duration::from_hours(1))) => {
                    if BootInstant::now().as_nanos() >= at { return }
                }
                _ = self.0.changed() => {}
            }
        }
    }
}
