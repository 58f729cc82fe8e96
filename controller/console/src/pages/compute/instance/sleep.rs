//! Puts an instance to sleep, wakes it, and sets when that happens by itself.

use nube_client::error::Result;
use nube_present::sleep::{parse_after, parse_hours, span};
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, SetTimetableRequest, SleepInstanceRequest, SleepPolicy,
    UpdateInstanceRequest,
};
use nube_types::sleep::CPU_PERCENT_DEFAULT;

use super::{command, done, form, get, path, titled_form};
use crate::action::Done;
use crate::pages::compute::{launch, timetable};
use crate::route::Route;
use crate::view::{Field, Form};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/instances/{id}/sleep", sleep_form, sleep),
        Route::action("/instances/{id}/wake", wake_form, wake),
        Route::action("/instances/{id}/sleep-policy", policy_form, set_policy),
        Route::action("/instances/{id}/timetable", timetable_form, set_timetable),
    ]
}

async fn sleep_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    Ok(Form::new(
        format!("Put server {} to sleep", instance.name),
        "Sleep",
        command("sleep", &instance),
    )
    .parent(&instance.name, path(&instance, ""))
    .summary("A connection wakes it, and its processes continue. You pay for the seconds awake.")
    .field(Field::checkbox("until_woken", "Do not wake it on traffic").flag("--until-woken")))
}

async fn sleep(visit: Visit) -> Result<Done> {
    let request = SleepInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        until_woken: visit.is_checked("until_woken"),
    };
    let instance = visit.client.call("sleep", request).await?;
    Ok(done(&instance, "Putting to sleep"))
}

async fn wake_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    Ok(form(&instance, "Wake", command("wake", &instance))
        .summary("Its running time is billed again."))
}

async fn wake(visit: Visit) -> Result<Done> {
    let request = ChangeInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        force: false,
    };
    let instance = visit
        .client
        .call("wake", rpc::WakeInstance(request))
        .await?;
    Ok(done(&instance, "Waking"))
}

async fn policy_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let current = instance
        .sleep
        .clone()
        .and_then(|sleep| sleep.policy)
        .unwrap_or_default();
    let text = |name, label, value: Option<String>, default: &str| {
        Field::text(name, label).initially(value.unwrap_or(default.to_owned()))
    };
    let command = command("update", &instance);
    Ok(titled_form(&instance, "Sleep settings of", "Save", command)
        .summary("Anybody's traffic wakes it, unless you limit that here.")
        .field(
            launch::sleep_field().initially(current.after_seconds.map_or("never".to_owned(), span)),
        )
        .field(text("ports", "Ports that wake it", current.wake_ports, "any").flag("--wake-ports"))
        .field(
            text(
                "sources",
                "Addresses and ranges that wake it",
                current.wake_sources,
                "any",
            )
            .flag("--wake-from"),
        )
        .field(
            text(
                "hours",
                "Hours awake a day, after which traffic does not count",
                current.wake_seconds_per_day.map(span),
                "24",
            )
            .flag("--wake-hours"),
        )
        .field(
            Field::text("cpu", "CPU use in percent that keeps it awake")
                .initially(current.cpu_percent.unwrap_or(CPU_PERCENT_DEFAULT))
                .flag("--sleep-cpu"),
        ))
}

async fn set_policy(visit: Visit) -> Result<Done> {
    // An empty field is sent as 0 or as empty text, because `None` would keep the old setting.
    let policy = SleepPolicy {
        after_seconds: visit.parse("sleep_after", parse_after)?.or(Some(0)),
        cpu_percent: visit.number("cpu")?.or(Some(0)),
        wake_ports: Some(visit.get("ports")),
        wake_sources: Some(visit.get("sources")),
        wake_seconds_per_day: visit.parse("hours", parse_hours)?.or(Some(0)),
    };
    let request = UpdateInstanceRequest {
        sleep_policy: Some(policy),
        ..Default::default()
    };
    super::change::update(&visit, request, "Saved").await
}

async fn timetable_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let form = titled_form(
        &instance,
        "Timetable of",
        "Save",
        command("timetable set", &instance),
    )
    .summary(
        "It starts ahead of these times, and sleeps after them. In between, a connection wakes it.",
    );
    Ok(timetable::with_fields(
        form,
        &visit,
        instance.timetable.as_ref(),
    ))
}

async fn set_timetable(visit: Visit) -> Result<Done> {
    let request = SetTimetableRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        timetable: timetable::read(&visit)?,
    };
    let instance = visit.client.call("set timetable", request).await?;
    Ok(done(&instance, "Saved the timetable of"))
}
