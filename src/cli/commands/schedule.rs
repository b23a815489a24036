//! The flags that give a job's schedule.

use crate::Schedule;
use clap::Args;

use crate::cli::output::exit::Exit;

pub(super) const JOBS: &str = "Jobs";

#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    /// The job's schedule, as a cron expression such as '0 2 * * *' or @daily.
    #[arg(long, value_name = "CRON", requires = "tz")]
    #[arg(help_heading = JOBS)]
    pub(crate) schedule: Option<String>,

    /// The time zone of --schedule, such as Europe/Berlin or UTC.
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    #[arg(help_heading = JOBS)]
    tz: Option<String>,
}

impl ScheduleArgs {
    pub(crate) fn parse(&self) -> Result<Option<Schedule>, Exit> {
        let flags = self.schedule.as_ref().zip(self.tz.as_ref());
        Ok(flags.map(|(expression, zone)| Schedule::new(expression, zone)).transpose()?)
    }
}
