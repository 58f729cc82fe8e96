//! The template of a class: the image that its servers start from, and that only it can see.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::{ImageId, Name, ProjectId};

use crate::cluster::event::Note;
use crate::cluster::version;
use crate::compute::instance_type;
use crate::compute::lab::{self, Lab};
use crate::identity::class;
use crate::storage::snapshot::memory::Memory;
use crate::table::Record;
use crate::{Image, InstanceType, Kind, Outcome, Refusal, State, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetClassTemplate {
    #[n(0)]
    pub parent: ProjectId,
    #[n(1)]
    pub class: Name,
    #[n(2)]
    pub image: ImageId,
    /// With a lab, `image` is that of one of its servers.
    #[n(3)]
    pub lab: Option<nube_types::LabId>,
}

/// Returns whether the image is the project's template from its parent, or part of its class's lab.
pub(crate) fn is_of(state: &State, project: ProjectId, image: &Image) -> bool {
    let child = super::get(state, project).filter(|child| child.parent == image.spec.project);
    let seat = child.and_then(|child| child.seat.as_ref());
    let is_in_lab = || {
        let definition = lab::of_seat(state, project).and_then(|lab| lab.own_definition.as_ref());
        definition.is_some_and(|definition| {
            definition
                .servers
                .iter()
                .any(|server| server.image == image.id)
        })
    };
    seat.is_some_and(|seat| seat.image == image.id || is_in_lab())
        && !image.deleted
        && version::current(state) >= version::V4
}

/// Refuses an image that the parent may not pass on.
pub fn check(parent: ProjectId, image: &Image) -> Result<(), Refusal> {
    if image.for_lab && image.spec.project == parent {
        return image
            .spec
            .memory
            .as_deref()
            .map_or(Ok(()), Memory::check_copyable);
    }
    let rule = if image.spec.clones_of.is_some() {
        "it belongs to a snapshot or to clones; make a template from the server instead"
    } else if !image.public && image.spec.project != parent {
        "another project shares it only with this one; launch it, and make a template from that server"
    } else {
        return Ok(());
    };
    Err(Refusal::invalid("image", rule))
}

/// Refuses a lab with an image that its project may not pass on.
pub fn check_lab(state: &State, lab: &Lab) -> Result<(), Refusal> {
    let (definition, _) = lab.definition(state)?;
    for server in &definition.servers {
        check(lab.project, resource::get(state, &server.image)?)?;
    }
    Ok(())
}

/// Changes what new and reset servers start from. The present servers stay as they are.
pub(crate) fn set(state: &mut State, command: &SetClassTemplate) -> Result<Outcome, Refusal> {
    let image = state
        .images
        .get(&command.image)
        .filter(|image| image.is_for(state, command.parent));
    let image = image.ok_or_else(|| resource::absent::<Image>(&command.image))?;
    check(command.parent, image)?;
    if let Some(id) = command.lab {
        check_lab(state, resource::owned(state, command.parent, &id)?)?;
    }
    let mut keys = Vec::new();
    for child in super::living(state, command.parent) {
        if let Some(seat) = child
            .seat
            .as_ref()
            .filter(|seat| seat.class == command.class)
        {
            match (command.lab, seat.lab) {
                (Some(_), _) => {}
                (None, Some(_)) => {
                    return Err(Refusal::invalid(
                        "image",
                        "this class has a lab; give it another lab, or change the lab's file",
                    ));
                }
                (None, None) => {
                    let size: &InstanceType = state
                        .instance_types
                        .get(&seat.instance_type)
                        .ok_or_else(|| {
                            Refusal::not_found(Kind::InstanceType, &seat.instance_type)
                        })?;
                    instance_type::check(state, size, image)?;
                }
            }
            keys.push(child.key());
        }
    }
    if keys.is_empty() {
        let rule = format!("this project has no class `{}`", command.class);
        return Err(Refusal::invalid("class_name", rule));
    }
    for key in keys {
        let (_, project) = key;
        if command.lab.is_some() && lab::of_seat(state, project).is_none() {
            class::note_first_lab(state, project);
        }
        state.children.update(&key, |child| {
            if let Some(seat) = &mut child.seat {
                seat.image = command.image;
                seat.lab = command.lab;
            }
        });
    }
    Ok(Outcome::Image(command.image))
}

/// Refuses to delete an image that a class of its owner starts from, or still runs. Each student
/// would be billed for its files.
pub(crate) fn check_unused(state: &State, image: &Image) -> Result<(), Refusal> {
    if version::current(state) < version::V4 {
        return Ok(());
    }
    let users = BTreeSet::from_iter(state.derived.files.users(image.id));
    let classes = super::living(state, image.spec.project).filter_map(|child| {
        let seat = child.seat.as_ref()?;
        (seat.image == image.id || users.contains(&child.project)).then_some(seat.class.as_str())
    });
    let classes = Vec::from_iter(BTreeSet::from_iter(classes));
    if classes.is_empty() {
        return Ok(());
    }
    let why = format!(
        "is used by the class {}; give it another template with `cloudctl class template \
         --reset`, delete its collections, and wait until the replaced disks have expired",
        classes.join(" and the class ")
    );
    Err(Refusal::conflict(Kind::Image, image.name(), why))
}

pub(crate) fn note(state: &State, command: &SetClassTemplate) -> Note {
    let image = resource::name_of::<Image>(state, &command.image);
    Note::new("class.template", Kind::Image, command.image, image)
        .in_project(command.parent)
        .detail(format!("for {}", command.class))
}
