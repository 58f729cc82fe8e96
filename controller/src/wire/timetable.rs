//! Timetables as people write them, and the periods that they give in their time zone.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use nube_proto::v1;
use nube_state::compute::timetable::{Lesson, Period, Timetable, Week};
use nube_types::TimestampMs;
use tonic::Status;

use super::status;

const DAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
const DAY_S: u32 = 86_400;
const TEXT_BYTES_MAX: usize = 2_000;
const EXAMPLE: &str = "write for example `Mon,Wed 10:00-12:00, Fri 8:15-9:45`";

/// Validates a timetable, and returns it with the period in which `now` lies.
pub fn read(requested: &v1::Timetable, now: TimestampMs) -> Result<(Week, Period), Status> {
    let name = requested.time_zone.trim();
    let unknown = || {
        let rule = format!(
            "`{:.60}` is no time zone; give a name such as Europe/Berlin",
            name.escape_debug().to_string()
        );
        status::invalid("time_zone", rule)
    };
    let zone = TimeZone::get(name)
        .ok()
        .filter(|zone| !zone.is_unknown())
        .ok_or_else(unknown)?;
    let week = Week {
        zone: zone.iana_name().unwrap_or(name).to_owned(),
        lessons: lessons(&requested.lessons).map_err(|rule| status::invalid("lessons", rule))?,
        lead_s: requested.lead_seconds,
        is_binding: requested.binding,
    };
    week.check()
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let period = period_at(&week, now).map_err(|_| unknown())?;
    Ok((week, period))
}

/// Returns new hours with the period that they begin in. The lesson that runs under the `old` ones
/// keeps its end only if it is an extra one.
pub fn after_running_lesson(
    old: Option<&Timetable>,
    (week, period): (Week, Period),
    now: TimestampMs,
) -> (Week, Period) {
    let Some(old) = old.filter(|old| old.period.is_open && now < old.period.until) else {
        return (week, period);
    };
    let is_extra = period_at(&old.week, now).is_ok_and(|regular| regular != old.period);
    let keeps_end = is_extra && (!period.is_open || period.until < old.period.until);
    (week, if keeps_end { old.period } else { period })
}

fn lessons(text: &str) -> Result<Vec<Lesson>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("at most {TEXT_BYTES_MAX} bytes"));
    }
    let text = text.to_lowercase().replace(['–', '—'], "-");
    let text = Vec::from_iter(text.split('-').map(str::trim)).join("-");
    let words = text.split(|letter: char| letter.is_whitespace() || ",;&".contains(letter));
    let mut lessons = Vec::new();
    let mut days = Vec::new();
    let mut days_have_times = false;
    for word in words.filter(|word| !word.is_empty() && *word != "and") {
        let unclear = |what: &str| {
            format!(
                "`{:.40}` {what}; {EXAMPLE}",
                word.escape_debug().to_string()
            )
        };
        if !word.starts_with(|letter: char| letter.is_ascii_digit()) {
            if std::mem::take(&mut days_have_times) {
                days.clear();
            }
            days.extend(day_range(word).ok_or_else(|| unclear("is no day of the week"))?);
            continue;
        }
        let times = word
            .split_once('-')
            .and_then(|(start, end)| second_of_day(start).zip(second_of_day(end)));
        let (start_s, end_s) =
            times.ok_or_else(|| unclear("is not two times of a 24-hour clock"))?;
        if days.is_empty() || end_s <= start_s {
            return Err(unclear(
                "needs a day before it, and must end later on that day, at 24:00 for midnight",
            ));
        }
        days_have_times = true;
        lessons.extend(days.iter().map(|day| Lesson {
            start_s: day * DAY_S + start_s,
            length_s: end_s - start_s,
        }));
    }
    if !days_have_times {
        return Err(format!("each day needs its times; {EXAMPLE}"));
    }
    lessons.sort();
    lessons.dedup();
    Ok(lessons)
}

/// Reads `mon`, `mon-fri` or `daily`. Monday is 0.
fn day_range(word: &str) -> Option<Vec<u32>> {
    let day = |text: &str| {
        let text = text.trim_end_matches(['.', ':']);
        let is_named = |name: &&str| {
            let plural = name.to_lowercase() + "s";
            text.len() >= 2 && plural.starts_with(text)
        };
        (0..)
            .zip(DAYS)
            .find_map(|(number, name)| is_named(&name).then_some(number))
    };
    let (first, last) = match word {
        "daily" => (0, 6),
        _ => {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            (day(first)?, day(last)?)
        }
    };
    let count = (last + 7 - first) % 7 + 1;
    Some((0..count).map(|offset| (first + offset) % 7).collect())
}

/// Reads `8`, `8:15`, `8.15` or `8:15:30`.
fn second_of_day(text: &str) -> Option<u32> {
    let mut parts = text.split([':', '.']);
    let mut second = parts.next()?.parse::<u8>().ok().map(u32::from)? * 3600;
    for unit_s in [60, 1] {
        let Some(part) = parts.next() else { break };
        second += part
            .parse::<u32>()
            .ok()
            .filter(|count| part.len() == 2 && *count < 60)?
            * unit_s;
    }
    (parts.next().is_none() && second <= DAY_S).then_some(second)
}

/// Returns the period in which a time lies. A lesson in the hour that summer time skips is an hour
/// later, and one in the hour that it repeats takes the first of the two.
pub fn period_at(week: &Week, time: TimestampMs) -> Result<Period, jiff::Error> {
    let zone = TimeZone::get(&week.zone)?;
    let now = Timestamp::from_millisecond(time.0.cast_signed())?;
    let today = zone.to_datetime(now).date();
    let days_since_monday = i64::from(today.weekday().to_monday_zero_offset());
    let at = |weeks: i64, second: u32| {
        let seconds = (weeks * 7 - days_since_monday) * i64::from(DAY_S) + i64::from(second);
        zone.to_timestamp(
            today
                .at(0, 0, 0, 0)
                .checked_add(SignedDuration::from_secs(seconds))?,
        )
    };
    let mut open_until = None;
    let mut next_opening = Timestamp::MAX;
    for (weeks, lesson) in
        (-1..=2).flat_map(|weeks| week.lessons.iter().map(move |lesson| (weeks, lesson)))
    {
        let opens = at(weeks, lesson.start_s)?
            .checked_sub(SignedDuration::from_secs(week.lead_s.into()))?;
        let closes = at(weeks, lesson.start_s + lesson.length_s)?;
        if (opens..closes).contains(&now) {
            open_until = open_until.max(Some(closes));
        } else if now < opens {
            next_opening = next_opening.min(opens);
        }
    }
    Ok(Period {
        is_open: open_until.is_some(),
        until: TimestampMs(
            open_until
                .unwrap_or(next_opening)
                .as_millisecond()
                .unsigned_abs(),
        ),
    })
}

fn clock(second: u32) -> String {
    let minute = format!("{}:{:02}", second / 3600, second / 60 % 60);
    match second % 60 {
        0 => minute,
        seconds => format!("{minute}:{seconds:02}"),
    }
}

pub fn message(timetable: &Timetable) -> v1::Timetable {
    let week = &timetable.week;
    let lessons = week.lessons.iter().map(|lesson| {
        let day = DAYS[(lesson.start_s / DAY_S) as usize % DAYS.len()];
        let start_s = lesson.start_s % DAY_S;
        format!(
            "{day:.3} {}-{}",
            clock(start_s),
            clock(start_s + lesson.length_s)
        )
    });
    v1::Timetable {
        lessons: Vec::from_iter(lessons).join(", "),
        time_zone: week.zone.clone(),
        lead_seconds: week.lead_s,
        binding: week.is_binding,
        open: timetable.period.is_open,
        until_ms: timetable.period.until.0,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn ms(text: &str) -> TimestampMs {
        TimestampMs(
            text.parse::<Timestamp>()
                .expect("a time")
                .as_millisecond()
                .unsigned_abs(),
        )
    }

    fn in_berlin(lessons: &str, now: &str) -> Result<Timetable, Status> {
        let requested = v1::Timetable {
            lessons: lessons.to_owned(),
            time_zone: "europe/berlin".to_owned(),
            lead_seconds: 600,
            ..Default::default()
        };
        let (week, period) = read(&requested, ms(now))?;
        Ok(Timetable {
            week,
            period,
            since: ms(now),
        })
    }

    #[test]
    fn lessons_are_read_as_people_write_them() {
        for (typed, meant) in [
            ("Mon,Wed 10:00-12:00", "Mon 10:00-12:00, Wed 10:00-12:00"),
            (
                "tuesdays and Thurs. 8.15 – 9.45",
                "Tue 8:15-9:45, Thu 8:15-9:45",
            ),
            (
                "Sat-Mon 22-24",
                "Mon 22:00-24:00, Sat 22:00-24:00, Sun 22:00-24:00",
            ),
            (
                "Fri: 8-10, 14-16\nMon 9-9:00:30",
                "Mon 9:00-9:00:30, Fri 8:00-10:00, Fri 14:00-16:00",
            ),
        ] {
            let shown = message(&in_berlin(typed, "2027-01-04T00:00Z").expect(typed));
            assert_eq!(
                (shown.lessons.as_str(), shown.time_zone.as_str()),
                (meant, "Europe/Berlin")
            );
        }
        for (typed, cause) in [
            ("", "each day needs its times"),
            ("Mon 8-10, Tue", "each day needs its times"),
            ("10-12", "needs a day"),
            ("Mon 10-2", "must end later"),
            ("Sat 12:00-00:00", "24:00 for midnight"),
            ("Mon 2pm-4pm", "24-hour clock"),
            ("Mon 8:5-25:00", "24-hour clock"),
            ("Montag 8-10", "no day of the week"),
            ("daily 1-2 2-3 3-4 4-5 5-6 6-7 7-8 8-9", "1 to 50"),
        ] {
            let refused = in_berlin(typed, "2027-01-04T00:00Z").expect_err(typed);
            assert!(refused.message().contains(cause), "{typed}: {refused}");
        }
    }

    #[test]
    fn new_hours_leave_only_an_extra_lesson_its_end() {
        let now = "2027-01-04T10:00Z";
        let regular = in_berlin("Mon 10-12", now).expect("valid");
        let extra = Timetable {
            period: Period {
                is_open: true,
                until: ms("2027-01-04T15:00Z"),
            },
            ..in_berlin("Tue 10-12", now).expect("valid")
        };
        for (old, lessons, is_binding, keeps_end) in [
            (&extra, "Thu 10-12", true, true),
            (&extra, "Mon 10-12", false, true),
            (&extra, "Mon 10-20", false, false),
            (&regular, "Thu 10-12", false, false),
            (&regular, "Thu 10-12", true, false),
            (&regular, "Mon 10-11:30", false, false),
        ] {
            let new = in_berlin(lessons, now).expect(lessons);
            let week = Week {
                is_binding,
                ..new.week
            };
            let (_, period) = after_running_lesson(Some(old), (week, new.period), ms(now));
            assert_eq!(
                period,
                if keeps_end { old.period } else { new.period },
                "{lessons} {is_binding}"
            );
        }
    }

    #[test]
    fn lessons_keep_their_local_time_across_a_change_to_summer_time() {
        for (lessons, now, is_open, until) in [
            ("Mon 10-12", "2027-03-22T08:49Z", false, "2027-03-22T08:50Z"),
            ("Mon 10-12", "2027-03-22T08:50Z", true, "2027-03-22T11:00Z"),
            ("Mon 10-12", "2027-03-22T11:00Z", false, "2027-03-29T07:50Z"),
            ("Sun 1-4", "2027-03-28T00:30Z", true, "2027-03-28T02:00Z"),
            (
                "Sun 2:30-5",
                "2027-03-28T00:30Z",
                false,
                "2027-03-28T01:20Z",
            ),
            ("Sun 1-4", "2027-10-31T00:30Z", true, "2027-10-31T03:00Z"),
            ("Mon 0-1", "2027-01-10T22:55Z", true, "2027-01-11T00:00Z"),
        ] {
            let period = in_berlin(lessons, now).expect(lessons).period;
            assert_eq!(
                (period.is_open, period.until),
                (is_open, ms(until)),
                "{lessons} at {now}"
            );
        }
    }
}
