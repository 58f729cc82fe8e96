//! Assistants, and changes of the roster during a term.

use anyhow::{Context, Result};
use nube_harness::{Cloud, shell};

use super::school::{self, User};
use super::{ANN, BO, CREATE, CY, FORBIDDEN, NOT_FOUND, SHOW, write_roster};

/// Returns the teacher of the running class `os`, with Ann and Bo.
fn begin(cloud: &Cloud) -> Result<User<'_>> {
    crate::changes::await_version(cloud, 4)?;
    let teacher = User::teacher(cloud)?;
    write_roster(cloud, &format!("{ANN}\n{BO}\n"))?;
    teacher.ok(CREATE)?;
    teacher.await_output(SHOW, "running", 2)?;
    Ok(teacher)
}

#[test]
#[ignore = "suite identity"]
fn an_assistant_helps_in_one_class_until_the_removal() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    teacher.ok(&CREATE.replace(" os ", " db "))?;
    let added = teacher.json("class assistant os tom@example.edu")?;
    let link = added["assistants"][0]["invitation_url"]
        .as_str()
        .context("a link")?;
    let tom = User::accept(&cloud, "tom", link)?;

    for line in [
        "class stop os",
        "class start os",
        "class hand-out os roster.csv",
        "class collect os work --at 1h --name first",
        "--project school.os-ann show server",
    ] {
        tom.ok(line)?;
    }
    // A simulated host makes no backups, so the reset gets no further than that.
    assert!(
        tom.run("class reset os --yes")?
            .out
            .contains("could not be saved")
    );
    let limit_nanos = "5000000000";
    assert!(teacher.json(SHOW)?.to_string().contains(limit_nanos));
    assert!(!tom.json(SHOW)?.to_string().contains(limit_nanos));
    for (line, code) in [
        ("class update os --limit 9", FORBIDDEN),
        ("class reset os --discard --yes", FORBIDDEN),
        ("class exam os --until 1h", FORBIDDEN),
        ("class assistant os eve@example.edu", FORBIDDEN),
        ("class delete-collection os first --yes", FORBIDDEN),
        (CREATE, FORBIDDEN),
        ("bill", FORBIDDEN),
        ("--project school.os-ann bill", FORBIDDEN),
        ("class status db", NOT_FOUND),
        ("class stop db", NOT_FOUND),
        ("--project school.db-ann show server", NOT_FOUND),
    ] {
        tom.run(line)?
            .refused(code)
            .with_context(|| line.to_owned())?;
        teacher.ok(line)?;
    }
    tom.run("access-key create --role viewer")?
        .refused(FORBIDDEN)?;

    teacher.ok("class assistant os tom@example.edu --remove")?;
    tom.run(SHOW)?.refused(FORBIDDEN).map(drop)
}

#[test]
#[ignore = "suite identity"]
fn a_mistake_in_the_roster_loses_no_work() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    let ann = User::student(&cloud, "ann")?;
    let server = teacher.child_field(ANN, "/instances/0/id")?;
    let apply = |roster: &str, options: &str| {
        write_roster(&cloud, roster)?;
        teacher.ok(&format!("{CREATE} --yes {options}"))
    };

    let plan = apply(&format!("{CY}\n{BO}"), "--dry-run")?;
    let removal = plan.find("after its grace time").context(plan.clone())?;
    assert!(plan[removal..].contains("create the project"), "{plan}");

    apply(BO, "")?;
    ann.run("list")?.refused(FORBIDDEN)?;
    assert!(!teacher.ok(SHOW)?.contains(ANN) && teacher.ok("class status os")?.contains(ANN));

    apply(&format!("{ANN}\n{BO}"), "")?;
    assert_eq!(teacher.child_field(ANN, "/instances/0/id")?, server);
    teacher.ok("class start os")?;
    teacher.await_output(SHOW, "running", 2)?;

    apply(&format!("{CY}\n{BO}"), &format!("--rename {ANN}={CY}"))?;
    assert_eq!(teacher.child_field(CY, "/instances/0/id")?, server);
    assert!(!teacher.ok("class status os")?.contains(ANN));
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_teacher_is_stopped_or_warned_before_harm() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    let refusal = |line: &str, text: &str| {
        let done = teacher.run(line)?;
        anyhow::ensure!(done.code != Some(0) && done.err.contains(text), "{done:?}");
        Ok(())
    };
    teacher.ok("class hand-out os roster.csv")?;
    refusal("class hand-out os roster.csv", "--replace")?;
    teacher.ok("class withdraw os roster.csv")?;
    teacher.ok("class hand-out os roster.csv --replace")?;

    teacher.ok("class exam os --from 1h --until 1h")?;
    refusal(
        &format!("class exam os {ANN} --until 3h"),
        "give its beginning",
    )?;
    teacher.ok(&format!("class exam os {ANN} --from 1h --until 2h"))?;

    teacher.ok("class collect os work --at 1h --name first")?;
    for (line, warning) in [
        ("class reset os --undo --since 1h --yes", "stays as it is"),
        ("class reset os --discard --yes", "collection `first`"),
        (&format!("class assistant os {BO}"), "is a student"),
        ("class collect os work --at 90d", "deleted before"),
    ] {
        let done = teacher.run(line)?;
        assert!(
            done.code == Some(0) && done.err.contains(warning),
            "{done:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_student_s_events_show_their_own_address_and_not_the_teacher_s() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    let ann = User::student(&cloud, "ann")?;
    teacher.ok("class stop os")?;
    ann.ok("start server")?;
    let listed = ann.json("events")?;
    let events = listed["events"].as_array().context("events")?;
    for (action, has_source) in [("instance.stop", false), ("instance.start", true)] {
        let event = events.iter().find(|event| event["action"] == action);
        let source = event.context(action)?["source"]
            .as_str()
            .unwrap_or_default();
        assert_eq!(!source.is_empty(), has_source, "{listed:#}");
    }
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_repeated_request_changes_a_class_once() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    // A duration would give each attempt another time.
    let date = |days: u32| shell(&format!("date -d '{days} days' +%F"));
    let (first, second) = (date(3)?, date(4)?);
    let collect = format!("collect os work --name first --at {first}");
    let exam = format!("exam os --from {first} --until {second}");
    let open = format!("open os --until {first}");
    for (line, action) in [
        ("template os --image micro", "class.template"),
        ("hand-out os roster.csv", "class.hand_out"),
        ("withdraw os roster.csv", "class.withdraw"),
        (collect.as_str(), "class.collect"),
        (
            "delete-collection os first --yes",
            "class.delete_collection",
        ),
        (exam.as_str(), "class.exam"),
        ("hours os Mon 10-12 --zone UTC", "class.hours"),
        (open.as_str(), "class.open"),
        ("assistant os tom@example.edu", "class.assistant"),
        ("assistant os tom@example.edu --remove", "class.assistant"),
    ] {
        let before = school::count_events(&cloud, action)?;
        let line = format!("class {line} --request-id {}", uuid::Uuid::new_v4());
        teacher.ok(&line)?;
        teacher.ok(&line)?;
        assert_eq!(school::count_events(&cloud, action)?, before + 1, "{line}");
    }
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_server_whose_limit_is_lifted_between_binding_lessons_awaits_the_next() -> Result<()> {
    let cloud = school::up()?;
    let teacher = begin(&cloud)?;
    teacher.ok("class update os --ends 5s")?;
    teacher.await_output("class show os -o csv", "stopped,ended", 2)?;
    let day = shell("LC_ALL=C date -u -d '3 days' +%a")?;
    teacher.ok(&format!("class hours os {day} 10-12 --zone UTC --binding"))?;
    teacher.ok("class update os --ends 9d")?;
    let reason = teacher.child_field(ANN, "/instances/0/reason")?;
    assert!(reason.contains("next lesson"), "{reason}");
    Ok(())
}
