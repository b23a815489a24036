//! A service that bills at 02:00 in Berlin without cron, however many instances of it run.
//!
//! ```sh
//! cargo run --example schedule --features schedule,sqlite -- sqlite:locks.db
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::time::{Duration, SystemTime};

use lockkit::{DistributedLock, LockExt, Request, Schedule, ScheduleOutcome};
use tokio::time::sleep;

type BoxError = Box<dyn Error + Send + Sync>;

const RETRY_DELAY: Duration = Duration::from_secs(60);

/// tokio's timers ignore suspend and changes of the wall clock, so long sleeps are split.
const MAX_SLEEP: Duration = Duration::from_secs(600);

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let lock = lockkit::connect(&std::env::args().nth(1).unwrap_or("memory:".into())).await?;
    let schedule = Schedule::new("0 2 * * *", "Europe/Berlin")?;
    // A shutdown cancels a run in progress, and another instance repeats it.
    tokio::select! {
        never = run_forever(&*lock, &schedule) => never,
        result = tokio::signal::ctrl_c() => result?,
    }
    lock.close(Duration::from_secs(5)).await;
    Ok(())
}

async fn run_forever(lock: &dyn DistributedLock, schedule: &Schedule) -> ! {
    loop {
        // `max_hold` cancels a run that hangs.
        let request = Request::new("billing").max_hold(Duration::from_hours(1));
        let delay = match lock.on_schedule(request, schedule, |_guard, at| bill(at)).await {
            // The other instance may still fail.
            Ok(run) if run.outcome == ScheduleOutcome::RunningElsewhere => RETRY_DELAY,
            Ok(run) => {
                let delay = run.next_due.duration_since(SystemTime::now()).unwrap_or_default();
                println!("{:?}; next due in {} s", run.outcome, delay.as_secs());
                delay
            }
            Err(error) => {
                println!("failed, and will be retried: {error}");
                RETRY_DELAY
            }
        };
        sleep(delay.min(MAX_SLEEP)).await;
    }
}

/// `scheduled_at` is the same for every attempt, so it can be the idempotency key of the invoices.
async fn bill(scheduled_at: SystemTime) -> Result<(), BoxError> {
    println!("billing for {}", humantime::format_rfc3339_seconds(scheduled_at));
    sleep(Duration::from_millis(200)).await;
    Ok(())
}
