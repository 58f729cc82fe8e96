//! The service for what a class does during its term.

mod download;
mod view;

use std::collections::BTreeSet;

use nube_proto::v1;
use nube_proto::v1::class_service_server::ClassService;
use nube_state::compute::timetable::{Owner, Period};
use nube_state::identity::child::seat;
use nube_state::identity::class::collection::Collection;
use nube_state::identity::class::exam::Exam;
use nube_state::identity::class::handout::Handout;
use nube_state::identity::class::{self, ChangeClass, Class, ClassEdit};
use nube_state::identity::invitation::{self, Invite};
use nube_state::site::{mail, site};
use nube_state::{AccessRole, Blob, Command, State};
use nube_types::{ProjectId, TimestampMs};
use tonic::{Request, Response, Status};

use super::child;
use super::person::check_console;
use crate::api::mutate::{self, Change, mutate};
use crate::api::warning;
use crate::auth::{self, Caller, Permit};
use crate::context::SharedContext;
use crate::wire::stream::BoxStream;
use crate::wire::{Reply, field, status, timetable};

const FOLDER_DEFAULT: &str = "/root";
const HANDOUT_NAME_BYTES_MAX: usize = 255;
/// An extra lesson that ends later than this is refused, because its date is probably mistyped.
const OPEN_DAYS_MAX: u64 = 31;

pub struct Service {
    pub context: SharedContext,
}

/// Finds a class of the caller's project. To an assistant, the others look as if they did not exist.
fn find(state: &State, caller: &Caller, name: &str) -> Result<Class, Status> {
    let valid_name = field::host_name("class_name", name)?;
    caller
        .may_reach_class(state, name)
        .then(|| class::find(state, caller.project, &valid_name).ok())
        .flatten()
        .ok_or_else(|| status::not_found("class", name))
}

fn find_collection<'a>(class: &'a Class, name: &str) -> Result<&'a Collection, Status> {
    let mut collections = class.collections.iter();
    collections
        .find(|collection| collection.name.as_str() == name)
        .ok_or_else(|| status::not_found("collection", name))
}

fn children(
    state: &State,
    caller: &Caller,
    references: &[String],
) -> Result<BTreeSet<ProjectId>, Status> {
    let find = |reference: &String| Ok(child::find(state, caller, reference)?.project);
    references.iter().map(find).collect()
}

/// Returns a typed path without spaces around it and without a last slash. The students' terminals
/// are root's, so `~` and relative paths begin in root's home.
fn folder(typed: &str) -> String {
    let typed = typed.trim();
    let whole = match typed {
        "~" | "." => FOLDER_DEFAULT.to_owned(),
        _ if typed.is_empty() || typed.starts_with('/') => typed.to_owned(),
        _ => {
            let relative = typed.trim_start_matches("~/").trim_start_matches("./");
            format!("{FOLDER_DEFAULT}/{relative}")
        }
    };
    match whole.trim_end_matches('/') {
        "" => whole,
        trimmed => trimmed.to_owned(),
    }
}

fn change_of(class: &Class, change: ClassEdit) -> Command {
    Command::ChangeClass(Box::new(ChangeClass {
        parent: class.parent,
        class: class.name.clone(),
        change,
    }))
}

/// Returns whether the address can get into the project only through a new invitation.
fn needs_invitation(state: &State, project: ProjectId, email: &str) -> bool {
    let mut invitations = invitation::of_scope(state, Some(project));
    site::current(state).provider.is_none()
        && seat::accounts(state, project, email).next().is_none()
        && !invitations.any(|sent| sent.spec.email == email && sent.is_open(state))
}

/// Refuses a handout that the servers would skip, because an earlier one has put files at its path.
fn check_replaces_nothing(state: &State, class: &Class, handout: &Handout) -> Result<(), Status> {
    let mut recipients = class.students(state);
    recipients.retain(|project| handout.is_for(*project));
    let earlier = class
        .handouts
        .iter()
        .filter(|earlier| recipients.iter().any(|project| earlier.is_for(*project)));
    let mut places = earlier.map(Handout::path);
    let Some(place) = places.find(|place| handout.overlaps(place)) else {
        return Ok(());
    };
    let text = format!(
        "`{}` was handed out before, and the students may have written \
         in its files; hand out only the new files under another name, or choose to replace them (--replace)",
        place.trim_end_matches('/')
    );
    Err(status::precondition("WOULD_REPLACE", text))
}

/// Refuses a request without a beginning while an exam is planned, because it would start that exam
/// at once.
fn check_beginning(
    state: &State,
    class: &Class,
    chosen: &BTreeSet<ProjectId>,
    exam: &Exam,
) -> Result<(), Status> {
    let students = class
        .students(state)
        .into_iter()
        .filter(|project| chosen.is_empty() || chosen.contains(project));
    let mut exams = students.filter_map(|project| class::exam::get(state, project));
    if exam.begins_at.0 == 0 && exams.any(|own| own.begins_at < exam.ends_at && !own.is_running) {
        let rule = "an exam is planned, so give its beginning too (--from); `1s` begins it at once";
        return Err(status::invalid("begins_at_ms", rule));
    }
    Ok(())
}

/// Warns of a time at which some of the students' projects no longer exist.
fn warn_of_deletion(state: &State, class: &Class, time: TimestampMs) {
    let deletions = class::seats(state, class.parent, &class.name)
        .filter(|child| child.removed.is_none())
        .filter_map(|child| Some(child.limits.deletion_after(child.limits.ends_at?)));
    if deletions.min().is_some_and(|first| first <= time) {
        warning::add(
            "students' projects are deleted before that time; set a later end with `cloudctl class update`",
        );
    }
}

fn warn_of_closed_hours(class: &Class, exam: &Exam, now: TimestampMs) {
    let Some(hours) = class.hours.as_ref().filter(|hours| hours.week.is_binding) else {
        return;
    };
    let begins_at = exam.begins_at.max(now);
    let period = match begins_at < hours.period.until {
        true => Ok(hours.period),
        false => timetable::period_at(&hours.week, begins_at),
    };
    if period.is_ok_and(|period| !period.is_open || period.until < exam.ends_at) {
        warning::add(
            "the servers do not run for all of the exam, because of the class's hours; change those, or \
             open the class then with `cloudctl class open`",
        );
    }
}

/// Warns that a class which gives up its hours also gives up its claim on the room that it shares
/// with other classes.
fn warn_of_other_lessons(state: &State, class: &Class) {
    let with_hours = state.classes.iter().filter(|class| class.hours.is_some());
    if class.hours.is_some() && with_hours.count() > 1 {
        warning::add(
            "without hours, its servers start only in room that no other class's lesson has reserved, \
             and may wait in vain; setting hours again undoes this",
        );
    }
}

impl Service {
    /// Commits the command for a class, and answers with the class.
    async fn commit<T: Sync>(
        &self,
        (permit, change): (&Permit, &Change<T>),
        name: &str,
        command: impl Fn(&State, &Class) -> Result<Command, Status> + Send + Sync,
    ) -> Reply<v1::Class> {
        // The commands carry times and parts of the class, so they need the newest state.
        self.context.read().await?;
        let build = |state: &State| command(state, &find(state, permit, name)?);
        let state = mutate(&self.context, change, permit, build).await?.state;
        Ok(Response::new(view::for_staff(
            &self.context,
            &state,
            permit,
            &find(&state, permit, name)?,
        )))
    }
}

#[tonic::async_trait]
impl ClassService for Service {
    async fn get_class(&self, request: Request<v1::GetClassRequest>) -> Reply<v1::Class> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let class = find(&state, &caller, &message.class_name)?;
        Ok(Response::new(view::for_staff(
            &self.context,
            &state,
            &caller,
            &class,
        )))
    }

    async fn get_own_class(&self, request: Request<v1::GetOwnClassRequest>) -> Reply<v1::Class> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        let class = view::for_student(&self.context, &state, &caller);
        class
            .map(Response::new)
            .ok_or_else(|| status::not_found("class", "of this project"))
    }

    async fn hand_out(&self, request: Request<v1::HandOutRequest>) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let name = field::printable("name", change.name.trim(), HANDOUT_NAME_BYTES_MAX)?;
        if name.is_empty() {
            return Err(status::invalid(
                "name",
                "required: the name of the file or folder",
            ));
        }
        let archive = change
            .archive
            .as_ref()
            .ok_or_else(|| status::invalid("archive", "required"))?;
        let archive = Blob {
            sha256: field::sha256("archive.sha256", &archive.sha256)?,
            size_bytes: archive.size_bytes,
        };
        let folder = Some(folder(&change.folder)).filter(|folder| !folder.is_empty());
        let hand_out = |state: &State, class: &Class| {
            let handout = Handout {
                id: rand::random(),
                name: name.to_string(),
                folder: folder.clone().unwrap_or_else(|| FOLDER_DEFAULT.to_owned()),
                archive: archive.clone(),
                recipients: children(state, &permit, &change.children)?,
                created_at: state.time,
                replaces: change.replace,
            };
            if !handout.replaces {
                check_replaces_nothing(state, class, &handout)?;
            }
            Ok(change_of(class, ClassEdit::HandOut(handout)))
        };
        self.commit((&permit, &change), &change.class_name, hand_out)
            .await
    }

    async fn withdraw_handout(
        &self,
        request: Request<v1::WithdrawHandoutRequest>,
    ) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let withdraw = |_: &State, class: &Class| {
            let is_meant = |handout: &&Handout| {
                [&view::handout_id(handout), &handout.name].contains(&&change.handout)
            };
            let handout = class.handouts.iter().find(is_meant);
            let handout = handout.ok_or_else(|| status::not_found("handout", &change.handout))?;
            Ok(change_of(class, ClassEdit::WithdrawHandout(handout.id)))
        };
        self.commit((&permit, &change), &change.class_name, withdraw)
            .await
    }

    async fn collect(&self, request: Request<v1::CollectRequest>) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let collect = |state: &State, class: &Class| {
            warn_of_deletion(state, class, TimestampMs(change.deadline_ms));
            if class
                .collections
                .iter()
                .any(|other| other.name == name && !other.has_begun)
            {
                warning::add(format!("the planned collection `{name}` is replaced"));
            }
            let collection = Collection {
                id: rand::random(),
                name: name.clone(),
                folder: folder(&change.folder),
                deadline: TimestampMs(change.deadline_ms),
                has_begun: false,
                late_since: None,
            };
            Ok(change_of(class, ClassEdit::Collect(collection)))
        };
        self.commit((&permit, &change), &change.class_name, collect)
            .await
    }

    type DownloadCollectionStream = BoxStream<v1::DownloadBackupFilesResponse>;

    async fn download_collection(
        &self,
        request: Request<v1::DownloadCollectionRequest>,
    ) -> Reply<Self::DownloadCollectionStream> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let class = find(&state, &caller, &message.class_name)?;
        let collection = find_collection(&class, &message.name)?;
        download::start(&self.context, &state, &caller, &class, collection).map(Response::new)
    }

    async fn delete_collection(
        &self,
        request: Request<v1::DeleteCollectionRequest>,
    ) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let delete = |_: &State, class: &Class| {
            Ok(change_of(
                class,
                ClassEdit::DeleteCollection(find_collection(class, &change.name)?.id),
            ))
        };
        self.commit((&permit, &change), &change.class_name, delete)
            .await
    }

    async fn set_exam(&self, request: Request<v1::SetExamRequest>) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let exam = (change.ends_at_ms != 0).then_some(Exam {
            begins_at: TimestampMs(change.begins_at_ms),
            ends_at: TimestampMs(change.ends_at_ms),
            is_running: false,
        });
        let set = |state: &State, class: &Class| {
            let chosen = children(state, &permit, &change.children)?;
            if let Some(exam) = &exam {
                check_beginning(state, class, &chosen, exam)?;
                warn_of_closed_hours(class, exam, state.time);
                warn_of_deletion(state, class, exam.ends_at);
            }
            Ok(change_of(class, ClassEdit::SetExam(chosen, exam)))
        };
        self.commit((&permit, &change), &change.class_name, set)
            .await
    }

    async fn set_class_hours(
        &self,
        request: Request<v1::SetClassHoursRequest>,
    ) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let set = |state: &State, class: &Class| {
            let plan = change
                .timetable
                .as_ref()
                .map(|requested| timetable::read(requested, state.time));
            let plan = plan.transpose()?.map(|plan| {
                timetable::after_running_lesson(class.hours.as_ref(), plan, state.time)
            });
            match &plan {
                None => warn_of_other_lessons(state, class),
                Some((week, _)) => warning::if_no_longer_binding(class.hours.as_ref(), week),
            }
            Ok(Command::SetTimetable(
                Owner::Class(class.parent, class.name.clone()),
                plan,
            ))
        };
        self.commit((&permit, &change), &change.class_name, set)
            .await
    }

    async fn open_class(&self, request: Request<v1::OpenClassRequest>) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let until = TimestampMs(change.until_ms);
        let open = |state: &State, class: &Class| {
            let text = "this class has no hours, so it is always open; `cloudctl class start` starts its servers";
            let hours = class
                .hours
                .as_ref()
                .ok_or_else(|| status::precondition("NO_HOURS", text.to_owned()))?;
            if !(1..=OPEN_DAYS_MAX * 86_400_000).contains(&until.since_ms(state.time)) {
                return Err(status::invalid(
                    "until_ms",
                    format!("in the future, and within {OPEN_DAYS_MAX} days"),
                ));
            }
            let plan = (
                hours.week.clone(),
                Period {
                    is_open: true,
                    until,
                },
            );
            Ok(Command::SetTimetable(
                Owner::Class(class.parent, class.name.clone()),
                Some(plan),
            ))
        };
        self.commit((&permit, &change), &change.class_name, open)
            .await
    }

    async fn add_assistant(&self, request: Request<v1::AddAssistantRequest>) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let email = field::email("email", &change.email)?;
        let add = |state: &State, class: &Class| {
            if needs_invitation(state, permit.project, &email) {
                check_console(&self.context, state)?;
            }
            let mut people =
                class::seats(state, class.parent, &class.name).flat_map(|child| child.people());
            if people.any(|person| person.email == email) {
                warning::add(format!(
                    "{email} is a student of this class, and can now read the others' work, also in an exam"
                ));
            }
            Ok(change_of(class, ClassEdit::AddAssistant(email.clone())))
        };
        let added = self
            .commit((&permit, &change), &change.class_name, add)
            .await?;
        let is_listed = added
            .get_ref()
            .assistants
            .iter()
            .any(|assistant| assistant.email == email);
        if !is_listed || !needs_invitation(&self.context.views.now(), permit.project, &email) {
            return Ok(added);
        }
        let invite = |state: &State, _: &Class| {
            Ok(Command::Invite(Invite {
                key: (Some(permit.project), rand::random()),
                email: email.clone(),
                role: AccessRole::Assistant,
                sender: permit.principal,
                made_with: permit.access_key,
                is_mailed: mail::is_on(state),
            }))
        };
        self.commit((&permit, &change.aside()), &change.class_name, invite)
            .await
    }

    async fn remove_assistant(
        &self,
        request: Request<v1::RemoveAssistantRequest>,
    ) -> Reply<v1::Class> {
        let (permit, change) = mutate::take(request)?;
        let email = field::email("email", &change.email)?;
        let remove = |state: &State, class: &Class| {
            if class.assistants.contains(&email)
                && seat::accounts(state, class.parent, &email).next().is_some()
            {
                warning::add(format!(
                    "{email} could be root on the students' servers, and what they have put there stays; \
                     `cloudctl class reset {}` removes that, with the students' files",
                    class.name
                ));
            }
            Ok(change_of(class, ClassEdit::RemoveAssistant(email.clone())))
        };
        self.commit((&permit, &change), &change.class_name, remove)
            .await
    }
}
