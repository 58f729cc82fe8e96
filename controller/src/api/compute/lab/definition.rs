//! Turns a lab's files into its definition, with the images and types that their names mean now.

use std::collections::BTreeMap;

use nube_proto::v1;
use nube_state::compute::instance_type;
use nube_state::compute::lab::{Definition, Server, settings};
use nube_state::{DiskFormat, Image, State};
use nube_types::limits::{LAB_NAME_BYTES_MAX, LAB_USER_DATA_BYTES_MAX, USER_DATA_BYTES_MAX};
use nube_types::{Name, ProjectId, text};
use tonic::Status;

use crate::api::compute::launch;
use crate::api::{resolve, warning};
use crate::context::Context;
use crate::wire::lab::{Description, ImageChoice, Machine, Place, Size, script};
use crate::wire::{convert, status};

/// Maps Kathará's image names to Nube's images, unless the operator has mapped them otherwise.
const DEFAULT_IMAGES: [(&str, &str); 2] = [
    ("kathara/base", "network-lab"),
    ("kathara/frr", "network-lab"),
];

/// A lab's parsed files, whose names of images and types are not resolved yet.
pub struct Source {
    pub name: Name,
    description: Description,
}

impl Source {
    pub async fn read(spec: Option<&v1::LabSpec>) -> Result<Self, Status> {
        let spec = spec.ok_or_else(|| status::invalid("spec", "required"))?;
        let files = spec.files.clone();
        let parsed = tokio::task::spawn_blocking(move || crate::wire::lab::parse(&files)).await;
        let parsed = parsed.map_err(|error| status::fault("reading a lab", &error))?;
        let description = parsed.map_err(invalid)?;
        description.warnings.iter().for_each(warning::add);

        let name = match (spec.name.as_str(), &description.name) {
            ("", Some((name, place))) => lab_name(name).map_err(|rule| invalid(place.has(rule)))?,
            ("", None) => name_from(&spec.source_name),
            (name, _) => lab_name(name).map_err(|rule| status::invalid("name", rule))?,
        };
        Ok(Self { name, description })
    }

    pub fn definition(
        &self,
        context: &Context,
        state: &State,
        project: ProjectId,
    ) -> Result<Definition, Status> {
        let mut servers = Vec::new();
        let mut packed_bytes = 0;
        for machine in &self.description.machines {
            let server = server(
                context,
                state,
                project,
                machine,
                self.description.idle_sleep_s,
            )?;
            packed_bytes += server.user_data_sealed.len();
            if packed_bytes > LAB_USER_DATA_BYTES_MAX {
                let problem = format!(
                    "the lab's packed files exceed {} KiB; put large files into an image",
                    LAB_USER_DATA_BYTES_MAX >> 10
                );
                return Err(invalid(machine.place.has(problem)));
            }
            servers.push(server);
        }
        Ok(Definition {
            servers,
            idle_sleep_s: self.description.idle_sleep_s,
        })
    }
}

fn invalid(rule: String) -> Status {
    status::invalid("files", rule)
}

/// Returns a function that prefixes an error's message with its place in the lab's files.
fn located_at(place: &Place) -> impl Fn(Status) -> Status {
    move |error| {
        Status::with_details(
            error.code(),
            place.has(error.message()),
            error.details().to_vec().into(),
        )
    }
}

pub fn lab_name(text: &str) -> Result<Name, String> {
    let name = Name::new(text).map_err(|error| error.to_string())?;
    match text.len() <= LAB_NAME_BYTES_MAX {
        true => Ok(name),
        false => Err(format!(
            "`{name}` has more than {LAB_NAME_BYTES_MAX} characters; shorten it"
        )),
    }
}

/// Makes a lab's name from that of its file or folder.
fn name_from(source: &str) -> Name {
    let source = source.to_ascii_lowercase();
    let stem = [".toml", ".zip", ".conf"]
        .iter()
        .find_map(|suffix| source.strip_suffix(suffix))
        .unwrap_or(&source);
    // The folders of Kathará's own labs all begin like this.
    let stem = stem.strip_prefix("kathara-lab").unwrap_or(stem);
    let words = stem.split(|letter: char| !letter.is_ascii_alphanumeric());
    let joined = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    let mut name = match joined.starts_with(|first: char| first.is_ascii_lowercase()) {
        true => joined,
        false => format!("lab-{joined}"),
    };
    name.truncate(LAB_NAME_BYTES_MAX);
    Name::new(name.trim_end_matches('-')).expect("a host name")
}

/// Returns Kathará's image names, each with the image that stands for it.
pub fn image_names(state: &State) -> BTreeMap<String, String> {
    let mut names =
        BTreeMap::from(DEFAULT_IMAGES.map(|(name, image)| (name.to_owned(), image.to_owned())));
    names.extend(
        settings::current(state)
            .into_iter()
            .flat_map(|settings| settings.images.clone()),
    );
    names
}

/// Removes Docker's default registry and tag from an image name.
pub fn short_image_name(name: &str) -> &str {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_suffix(":latest").unwrap_or(name)
}

fn image<'a>(
    state: &'a State,
    project: ProjectId,
    choice: &ImageChoice,
) -> Result<&'a Image, Status> {
    let name = match choice {
        ImageChoice::Named(name) => {
            let request = v1::LaunchInstancesRequest {
                image: name.clone(),
                ..Default::default()
            };
            return launch::image(state, project, &request);
        }
        ImageChoice::OfKathara(name) => short_image_name(name),
    };
    let shown = text::escape(&String::from_iter(name.chars().take(100)));
    let refuse = |why: String| status::precondition("IMAGE_NOT_MAPPED", why);
    let advice = format!("an operator names one with `cloudctl lab map-image {shown} IMAGE`");
    let mapped = image_names(state)
        .remove(name)
        .ok_or_else(|| refuse(format!("no image stands for `{shown}`; {advice}")))?;
    let image = resolve::image(state, project, &mapped).map_err(|_| {
        refuse(format!("`{shown}` needs the image `{mapped}`, which this project lacks; an operator builds and offers it, or names another with `cloudctl lab map-image`"))
    })?;
    match image.spec.disk_format {
        DiskFormat::Rootfs => Ok(image),
        _ => Err(refuse(format!(
            "`{shown}` needs an image for system containers, and `{mapped}` is none; {advice}"
        ))),
    }
}

fn instance_type(
    state: &State,
    project: ProjectId,
    image: &Image,
    size: &Size,
) -> Result<String, Status> {
    let name = match size {
        Size::Type(name) => name.clone(),
        &Size::AtLeast { vcpus, memory } => {
            let fitting = instance_type::for_image(state, image).filter(|size| {
                size.vcpus >= vcpus
                    && size.memory >= memory
                    && instance_type::check(state, size, image).is_ok()
            });
            let smallest = fitting.min_by_key(|size| (size.memory, size.vcpus));
            let none = || {
                invalid(format!(
                    "no type for containers has {vcpus} vCPU and {memory}; ask for less"
                ))
            };
            smallest.ok_or_else(none)?.name.clone()
        }
    };
    let size = launch::size(state, project, image, &name)?;
    instance_type::check(state, &size, image).map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(size.name)
}

fn user_data(machine: &Machine, image: &Image) -> Result<Vec<u8>, Status> {
    let shown = convert::image(image);
    let runs_scripts = image.spec.disk_format != DiskFormat::Application
        && shown.hardware.unwrap_or_default().os() != v1::GuestOs::Windows
        && shown.user_data_support() != v1::UserDataSupport::None;
    let problem = if runs_scripts {
        let script = script::user_data(machine, !image.is_for_containers());
        let script = script.map_err(|error| status::fault("packing a lab's files", &error))?;
        if script.len() <= USER_DATA_BYTES_MAX {
            return Ok(script);
        }
        format!(
            "the files of `{}` take {} bytes when packed, and may take {USER_DATA_BYTES_MAX}; put large files into an image",
            machine.name,
            script.len()
        )
    } else if machine.files.is_empty() && machine.start.is_empty() {
        return Ok(Vec::new());
    } else {
        format!(
            "the image `{}` runs no shell script at its start, so `{}` can have neither `files` nor `start`",
            shown.name, machine.name
        )
    };
    Err(invalid(machine.place.has(problem)))
}

fn server(
    context: &Context,
    state: &State,
    project: ProjectId,
    machine: &Machine,
    idle_sleep_s: Option<u32>,
) -> Result<Server, Status> {
    let (choice, image_place) = &machine.image;
    let image = image(state, project, choice).map_err(located_at(image_place))?;
    let (size, size_place) = &machine.size;
    let user_data = user_data(machine, image)?;
    let links = Vec::from_iter(machine.links.iter().map(|(link, _)| link.clone()));

    let mut hasher = blake3::Hasher::new();
    let settings = minicbor::to_vec((
        image.id,
        &links,
        machine.is_confined,
        machine.naming,
        idle_sleep_s,
    ));
    hasher.update(&settings.map_err(|error| status::fault("hashing a lab", &error))?);
    hasher.update(&user_data);
    let mut digest = [0; 8];
    hasher.finalize_xof().fill(&mut digest);

    Ok(Server {
        name: machine.name.clone(),
        image: image.id,
        instance_type: instance_type(state, project, image, size)
            .map_err(located_at(size_place))?,
        links,
        is_confined: machine.is_confined,
        naming: machine.naming,
        user_data_sealed: context.secret().seal(project, &user_data).into(),
        digest: u64::from_be_bytes(digest),
        is_snapshot: false,
    })
}
