//! The leader's loop that begins the next period of each timetable.

use std::time::Duration;

use nube_state::compute::timetable;
use nube_state::{Command, State};
use nube_types::limits::TICK_MS;

use super::{leading_term, propose};
use crate::context::SharedContext;
use crate::loops;
use crate::wire::timetable::period_at;

/// Returns a command for each timetable whose period is over, or why its time zone cannot be used.
pub fn due(state: &State) -> impl Iterator<Item = Result<Command, jiff::Error>> {
    let over = timetable::all(state).filter(|(_, timetable)| timetable.period.until <= state.time);
    over.map(|(owner, timetable)| {
        let period = timetable.period;
        // After an outage, a lesson still ends at its own time, and the missed ones are skipped.
        let from = if period.is_open {
            period.until
        } else {
            state.time
        };
        Ok(Command::AdvanceTimetable(
            owner,
            period.until,
            period_at(&timetable.week, from)?,
        ))
    })
}

pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS / 2)).await;
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let planned = Vec::from_iter(due(&context.views.now()));
        let (commands, errors): (Vec<_>, Vec<_>) = planned.into_iter().partition(Result::is_ok);
        for command in commands.into_iter().flatten() {
            // A failure is logged, and the next round plans again.
            propose(&context, term, command).await.ok();
        }
        if let Some(Err(error)) = errors.first() {
            loops::report(Err::<(), _>(format!(
                "{error}; install the package tzdata on this controller"
            )));
        }
    }
}
