//! Launch templates. Their versions are opaque here: the proposer has sealed them.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::limits::TEMPLATE_VERSIONS_PER_PROJECT_MAX;
use nube_types::{LaunchTemplateId, Name, ProjectId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::project;
use crate::resource::{self, owned_resource};
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State, label};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LaunchTemplate {
    #[n(0)]
    pub id: LaunchTemplateId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    /// The default version always exists.
    #[n(3)]
    pub default_version: u32,
    /// The highest number so far. Numbers are never reused.
    #[n(4)]
    pub version_count: u32,
    #[n(5)]
    pub created_at: TimestampMs,
    #[n(6)]
    pub revision: u64,
}

owned_resource!(LaunchTemplate, LaunchTemplateId, by_name: by_name);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TemplateVersion {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub template: LaunchTemplateId,
    #[n(2)]
    pub number: u32,
    #[n(3)]
    pub sealed: ByteVec,
    #[n(4)]
    pub created_at: TimestampMs,
}

impl Record for TemplateVersion {
    type Key = (ProjectId, (LaunchTemplateId, u32));

    fn key(&self) -> Self::Key {
        (self.project, (self.template, self.number))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    Create(#[n(0)] Name, #[n(1)] ByteVec),
    #[n(1)]
    Update {
        #[n(0)]
        add: Option<ByteVec>,
        #[n(1)]
        remove: Vec<u32>,
        #[n(2)]
        default: Option<u32>,
    },
    #[n(2)]
    Delete,
}

/// Returns the versions of the project's templates, from the template `id` on.
fn versions_from(
    state: &State,
    project: ProjectId,
    id: LaunchTemplateId,
) -> impl Iterator<Item = &TemplateVersion> {
    state
        .template_versions
        .range_from((project, (id, 0)))
        .take_while(move |version| version.project == project)
}

/// Returns the versions of a template, oldest first.
pub fn versions(
    state: &State,
    project: ProjectId,
    id: LaunchTemplateId,
) -> impl Iterator<Item = &TemplateVersion> {
    versions_from(state, project, id).take_while(move |version| version.template == id)
}

/// Returns the project's templates in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &LaunchTemplate> {
    // Templates have no index by project, but each has exactly one default version.
    versions_from(state, project, LaunchTemplateId(0)).filter_map(|version| {
        state
            .launch_templates
            .get(&version.template)
            .filter(|template| template.default_version == version.number)
    })
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a LaunchTemplate> {
    of_project(state, project).find(|template| template.name.as_str() == name)
}

pub(crate) fn change(
    state: &mut State,
    project: ProjectId,
    id: LaunchTemplateId,
    change: Change,
) -> Result<Outcome, Refusal> {
    let existing = resource::owned::<LaunchTemplate>(state, project, &id).cloned();
    let (template, add, remove) = match change {
        Change::Create(name, sealed) => {
            project::find(state, project)?;
            resource::check_id::<LaunchTemplate>(state, &id)?;
            resource::check_name(of_project(state, project), &name)?;
            let template = LaunchTemplate {
                id,
                project,
                name,
                default_version: 1,
                version_count: 0,
                created_at: state.time,
                revision: 0,
            };
            (template, Some(sealed), Vec::new())
        }
        Change::Update {
            add,
            remove,
            default,
        } => {
            let mut template = existing?;
            template.default_version = default.unwrap_or(template.default_version);
            (template, add, remove)
        }
        Change::Delete => {
            state.launch_templates.remove(&existing?.id);
            for key in Vec::from_iter(versions(state, project, id).map(Record::key)) {
                state.template_versions.remove(&key);
            }
            label::forget(state, Kind::LaunchTemplate, id.0);
            return Ok(Outcome::Done);
        }
    };
    state.atomically(|state| store(state, template, add, &remove))
}

/// Removes and adds versions, and stores the template if its default version still exists.
fn store(
    state: &mut State,
    mut template: LaunchTemplate,
    add: Option<ByteVec>,
    remove: &[u32],
) -> Result<Outcome, Refusal> {
    let project = template.project;
    let id = template.id;
    let default = template.default_version;
    for number in remove {
        state.template_versions.remove(&(project, (id, *number)));
    }
    if let Some(sealed) = add {
        let count = versions_from(state, project, LaunchTemplateId(0)).count();
        resource::check_room(
            "launch template versions in a project",
            count,
            TEMPLATE_VERSIONS_PER_PROJECT_MAX,
        )?;
        template.version_count = template.version_count.saturating_add(1);
        state.template_versions.put(TemplateVersion {
            project,
            template: id,
            number: template.version_count,
            sealed,
            created_at: state.time,
        });
    }
    if state
        .template_versions
        .get(&(project, (id, default)))
        .is_none()
    {
        let rule = format!("version {default} would not exist; choose another default first");
        return Err(Refusal::invalid("default_version", rule));
    }
    template.revision = state.index;
    state.launch_templates.put(template);
    Ok(Outcome::Made(id.0))
}

pub(crate) fn note(
    state: &State,
    project: ProjectId,
    id: LaunchTemplateId,
    change: Change,
) -> Note {
    let about = |action| Note::about::<LaunchTemplate>(action, state, &id);
    let note = match change {
        Change::Create(name, _) => {
            Note::new("launch_template.create", Kind::LaunchTemplate, id, name)
        }
        Change::Update { .. } => about("launch_template.update"),
        Change::Delete => about("launch_template.delete"),
    };
    note.in_project(project)
}
