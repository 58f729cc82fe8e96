//! What an instance admits while it is busy or has lost something.
//!
//! `rules` decides each pair of an [`Action`] and a [`Condition`], so a new one of either does not
//! compile until all its pairs are decided. The code of an action calls [`check`] once. It checks
//! the ordinary states itself, such as that only a running instance reboots.

use crate::billing::budget;
use crate::cluster::operation::task::TaskKind;
use crate::cluster::operation::{self, Operation, Work, moves};
use crate::cluster::{trust, version};
use crate::compute::instance::{Instance, rebuild};
use crate::identity::class;
use crate::outcome::{Kind, Refusal};
use crate::state::State;
use crate::storage::loss;
use crate::storage::restore::{self, recovery};

/// Declares an enum, the list of its values, and the manual's words for each.
macro_rules! described {
    ($(#[$doc:meta])* $name:ident { $($value:ident => $words:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = $words] $value,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$value,)*];

            pub fn words(self) -> &'static str {
                match self {
                    $(Self::$value => $words,)*
                }
            }
        }
    };
}

described! {
    /// Something that is true of an instance beside its state. If several conditions refuse an
    /// action, the first gives the reason.
    Condition {
        Lost => "Lost with its host",
        LeaseExpired => "Given up after its restore delay",
        Restoring => "Being restored",
        DiskMissing => "Without one of its disks",
        Moving => "Being moved",
        BackingUp => "Being backed up on request",
        Copying => "Being cloned or snapshotted",
        Rescue => "In rescue",
        HeldAtLimit => "Held asleep at a limit",
        OutsideHours => "Outside the hours of its class",
        Collecting => "Being collected by its class",
        Asleep => "Asleep",
    }
}

described! {
    /// Something that a user can ask of an instance.
    Action {
        Start => "Start or wake",
        Stop => "Stop",
        Reboot => "Reboot",
        Delete => "Delete",
        Sleep => "Put to sleep",
        Connect => "Log in, run a command, or open the console or screen",
        Resize => "Resize",
        ChangeHardware => "Change the hardware",
        ChangePolicy => "Change what happens when its host is lost",
        ChangeDisc => "Insert or eject a disc, or end a rescue",
        BootFromDisc => "Boot from a disc",
        Rescue => "Rescue",
        Rebuild => "Rebuild, or restore a snapshot",
        Restore => "Restore a backup",
        Copy => "Clone, or make a snapshot or an image",
        BackUp => "Back up",
        Attach => "Attach a volume",
        Detach => "Detach a volume",
        Move => "Move",
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Admits,
    Refuses,
    /// Older controllers may admit the pair, so it is refused only from this cluster version on.
    RefusesSince(u32),
    /// The action's own code decides. The text says when it admits.
    AdmitsIf(&'static str),
}

/// Returns an action's rules, in the order of [`Condition::ALL`].
#[rustfmt::skip]
fn rules(action: Action) -> [Rule; Condition::ALL.len()] {
    const YES: Rule = Rule::Admits;
    const NO: Rule = Rule::Refuses;
    const NO_4: Rule = Rule::RefusesSince(version::V4);
    const RUNS: Rule = Rule::AdmitsIf("the instance runs on a host that answers");
    const HAS_DISK: Rule = Rule::AdmitsIf("the disk that is copied is there");
    const OTHER: Rule = Rule::AdmitsIf("only one of its volumes is being backed up");
    const FITS: Rule = Rule::AdmitsIf("it needs no more room");
    match action {
        //                         Lost  Lease Restore Missing   Move Backup Copy  Rescue Held  Hours Collect Asleep
        Action::Start =>          [NO,   YES,  YES,    NO,       YES, YES,   YES,  YES,   NO_4, NO,   NO,     YES],
        Action::Stop =>           [NO,   YES,  YES,    YES,      YES, YES,   YES,  YES,   YES,  YES,  YES,    YES],
        Action::Reboot =>         [NO,   RUNS, RUNS,   NO,       YES, YES,   YES,  YES,   NO,   NO,   NO,     YES],
        Action::Delete =>         [YES,  YES,  YES,    YES,      YES, OTHER, YES,  YES,   YES,  YES,  NO,     YES],
        Action::Sleep =>          [NO_4, RUNS, RUNS,   NO,       NO,  YES,   YES,  NO,    NO_4, YES,  YES,    YES],
        Action::Connect =>        [RUNS, RUNS, RUNS,   RUNS,     YES, YES,   YES,  YES,   NO,   NO,   NO,     YES],
        Action::Resize =>         [FITS, FITS, YES,    YES,      NO,  YES,   YES,  YES,   FITS, YES,  YES,    YES],
        Action::ChangeHardware => [YES,  NO_4, NO_4,   YES,      NO,  YES,   YES,  YES,   NO_4, YES,  YES,    NO],
        Action::ChangePolicy =>   [NO_4, NO_4, YES,    NO,       NO,  YES,   YES,  YES,   NO_4, YES,  YES,    NO],
        Action::ChangeDisc =>     [YES,  YES,  YES,    YES,      NO,  YES,   YES,  YES,   YES,  YES,  YES,    YES],
        Action::BootFromDisc =>   [NO,   NO_4, NO_4,   NO,       NO,  YES,   YES,  NO,    NO_4, NO,   NO,     YES],
        Action::Rescue =>         [NO_4, NO_4, NO_4,   NO,       NO,  YES,   YES,  YES,   NO_4, NO,   NO,     YES],
        Action::Rebuild =>        [NO,   NO,   NO_4,   YES,      NO,  NO_4,  NO_4, YES,   NO_4, YES,  NO,     YES],
        Action::Restore =>        [YES,  YES,  NO,     YES,      NO,  NO,    NO_4, YES,   YES,  YES,  NO,     YES],
        Action::Copy =>           [NO_4, NO_4, NO_4,   HAS_DISK, YES, YES,   YES,  YES,   YES,  YES,  YES,    YES],
        Action::BackUp =>         [NO,   NO_4, NO,     HAS_DISK, YES, OTHER, YES,  YES,   NO_4, YES,  YES,    YES],
        Action::Attach =>         [NO,   NO_4, NO_4,   YES,      NO,  YES,   YES,  YES,   YES,  YES,  YES,    YES],
        Action::Detach =>         [YES,  YES,  NO_4,   YES,      NO,  YES,   YES,  YES,   YES,  YES,  YES,    YES],
        Action::Move =>           [NO_4, NO_4, YES,    NO,       NO,  YES,   YES,  YES,   NO,   YES,  YES,    YES],
    }
}

pub fn rule(action: Action, condition: Condition) -> Rule {
    rules(action)[condition as usize]
}

/// Refuses an action that a condition of the instance does not admit.
pub fn check(state: &State, instance: &Instance, action: Action) -> Result<(), Refusal> {
    check_ignoring(state, instance, action, &[])
}

/// Checks an action that the `ignored` conditions do not concern, such as an operator's move of an
/// instance that is held at a limit.
pub(crate) fn check_ignoring(
    state: &State,
    instance: &Instance,
    action: Action,
    ignored: &[Condition],
) -> Result<(), Refusal> {
    let refuses = |condition: &Condition| match rule(action, *condition) {
        Rule::Admits | Rule::AdmitsIf(_) => false,
        Rule::Refuses => true,
        Rule::RefusesSince(first) => version::current(state) >= first,
    };
    let conditions = Condition::ALL.iter().copied();
    let mut refusing =
        conditions.filter(|condition| refuses(condition) && !ignored.contains(condition));
    match refusing.find_map(|condition| condition.refusal(state, instance, action)) {
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}

impl Condition {
    /// Returns the error for an action that the condition refuses, or `None` if the instance is not
    /// in this condition.
    pub fn refusal(self, state: &State, instance: &Instance, action: Action) -> Option<Refusal> {
        let conflict = |why: &str| Refusal::conflict(Kind::Instance, &instance.name, why);
        let busy = |activity: &str, operation: &Operation| {
            conflict(&format!(
                "is being {activity}; wait for operation {}",
                operation.id
            ))
        };
        match self {
            Self::Lost => is_stranded(state, instance).then(|| lost(state, instance, action)),
            Self::LeaseExpired => {
                let has_expired =
                    recovery::is_lost(state, instance) && !is_stranded(state, instance);
                has_expired.then(|| lost(state, instance, action))
            }
            Self::Restoring => Some(busy("restored", restore::of_instance(state, instance.id)?)),
            Self::DiskMissing => loss::check_disks(state, instance).err(),
            Self::Moving => Some(conflict(&moves::begun(state, instance.id)?.advice())),
            Self::BackingUp => Some(busy("backed up", requested_backup(state, instance)?)),
            Self::Copying => Some(busy("copied", copy(state, instance)?)),
            Self::Rescue => {
                let why = "is in rescue; run `cloudctl unrescue` first";
                instance.rescue().map(|_| conflict(why))
            }
            Self::HeldAtLimit if instance.is_held_asleep() => {
                budget::check_limit(state, instance.project).err()
            }
            Self::HeldAtLimit => None,
            Self::OutsideHours => crate::compute::timetable::check_open(state, instance).err(),
            Self::Collecting => {
                let why = "is paused while its class collects the work; try again in a few minutes. \
                    A backup that keeps failing is given up after 10 minutes, or after a day if the host \
                    is down. The teacher sees the cause in `cloudctl class status`, and can try \
                    `cloudctl class stop`, or cancel with `cloudctl class delete-collection`, which \
                    deletes what was collected";
                class::collection::is_being_collected(state, instance).then(|| conflict(why))
            }
            Self::Asleep => instance.is_billed_asleep().then(|| Refusal::WrongState {
                name: instance.name.clone(),
                state: "asleep".to_owned(),
                advice: "stop it first".to_owned(),
            }),
        }
    }
}

fn is_stranded(state: &State, instance: &Instance) -> bool {
    instance.keeps_disks() && trust::is_stranded(state, instance)
}

fn lost(state: &State, instance: &Instance, action: Action) -> Refusal {
    let mut advice = rebuild::advice_after_loss(state, "delete it and launch another");
    let is_reset = action == Action::Rebuild && class::name_of(state, instance).is_some();
    if is_reset && version::current(state) >= version::V4 {
        advice += "; once it is deleted, `cloudctl class reset` launches a new one";
    }
    match action {
        // Programs know these refusals by the reason `CONFLICT`.
        Action::BackUp | Action::Attach | Action::Move => {
            let why = format!("was lost with its host; {advice}");
            Refusal::conflict(Kind::Instance, &instance.name, why)
        }
        _ => Refusal::WrongState {
            name: instance.name.clone(),
            state: "lost with its host".to_owned(),
            advice,
        },
    }
}

/// Returns a running backup that somebody waits for. A scheduled one gives way instead.
fn requested_backup<'a>(state: &'a State, instance: &Instance) -> Option<&'a Operation> {
    restore::running_backups(state, instance)
        .find(|backup| backup.as_backup().is_some_and(|job| !job.is_scheduled))
}

fn copy<'a>(state: &'a State, instance: &Instance) -> Option<&'a Operation> {
    operation::running(state).find(|operation| {
        let reads_disk = matches!(
            operation.work,
            Work::Task(task) if matches!(task.kind, TaskKind::Clone | TaskKind::Snapshot)
        );
        reads_disk && operation.instance() == Some(instance.id)
    })
}
