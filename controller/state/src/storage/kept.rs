//! The account of stored files. Images, snapshots and backups are billed for their own files. Any
//! other file that a project still needs is one of its kept files: the layer of a clone, the base
//! below a layer, the source of a volume, a handout, or an image or snapshot that was deleted while in
//! use. They are billed at the price of images, and count against the quota of images.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};
use nube_billing::{EndReason, Subject};
use nube_types::{ImageId, ProjectId, VolumeId};

use crate::billing::usage;
use crate::cluster::version;
use crate::compute::lab;
use crate::identity::project::{self, QuotaRow};
use crate::outcome::Refusal;
use crate::state::State;
use crate::storage::image::{self, Image};
use crate::storage::volume::{self, Source, Volume, mark};
use crate::storage::{backup, snapshot};
use crate::table::tally;
use crate::{Backup, Instance};

type Digest = [u8; 32];

/// An image or a volume that has a file. The images that pay for the file sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Payer(ImageId),
    Image(ImageId),
    Volume(VolumeId),
}

/// Derived data that says who holds each file and who uses each image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Index {
    /// The undeleted images, by owner.
    pub(crate) images: OrdSet<(ProjectId, ImageId)>,
    /// The files of backups are left out, because only their own project can need them.
    holders: OrdSet<(Digest, Holder)>,
    /// How many of a project's instances, volumes and backups refer to an image.
    uses: OrdMap<(ProjectId, ImageId), u32>,
    users: OrdSet<(ImageId, ProjectId)>,
    /// The uses that the current entry has begun or ended. The set is empty between entries.
    changed: OrdSet<(ImageId, ProjectId)>,
    /// The projects whose kept files the current entry may have changed. Each entry empties it.
    pub(crate) touched: OrdSet<ProjectId>,
}

impl Index {
    /// Adds the images. `Derived` adds their users.
    pub(crate) fn rebuild(&mut self, state: &State) {
        state
            .images
            .iter()
            .for_each(|image| self.index_image(image, true));
        self.changed.clear();
    }

    fn index_image(&mut self, image: &Image, is_present: bool) {
        let owned = (!image.deleted).then_some((image.spec.project, image.id));
        mark(&mut self.images, owned, is_present);
        let paid = image
            .own_blobs()
            .filter(|_| image.is_billed() || image.for_lab);
        let paid = paid.map(|file| (file.sha256, Holder::Payer(image.id)));
        let held = image
            .blobs()
            .map(|file| (file.sha256, Holder::Image(image.id)));
        for entry in paid.chain(held) {
            mark(&mut self.holders, Some(entry), is_present);
        }
    }

    pub(crate) fn index_instance(&mut self, instance: &Instance, is_present: bool) {
        for (image, _) in instance.images() {
            self.count_use(instance.project, image, is_present);
        }
    }

    pub(crate) fn index_volume(&mut self, volume: &Volume, is_present: bool) {
        if let Some(image) = volume.image {
            self.count_use(volume.project, image, is_present);
        }
        if matches!(volume.source, Some(Source::Image { .. })) {
            for file in volume.blobs() {
                let entry = (file.sha256, Holder::Volume(volume.id));
                mark(&mut self.holders, Some(entry), is_present);
            }
        }
    }

    pub(crate) fn count_use(&mut self, project: ProjectId, image: ImageId, is_added: bool) {
        if tally(&mut self.uses, (project, image), is_added) {
            mark(&mut self.users, Some((image, project)), is_added);
            // A changed record is removed and added again, which cancels out.
            if self.changed.remove(&(image, project)).is_none() {
                self.changed.insert((image, project));
            }
        }
    }

    fn holders(&self, file: Digest) -> impl Iterator<Item = Holder> {
        let from_file_on = self.holders.range((file, Holder::Payer(ImageId(0)))..);
        from_file_on
            .take_while(move |(digest, _)| *digest == file)
            .map(|(_, holder)| *holder)
    }

    fn is_paid(&self, file: Digest) -> bool {
        matches!(self.holders(file).next(), Some(Holder::Payer(_)))
    }

    /// Returns whether an image or the source of a volume has the file.
    pub(crate) fn is_held(&self, file: Digest) -> bool {
        self.holders(file).next().is_some()
    }

    /// Returns the projects that have instances, volumes or backups of an image.
    pub(crate) fn users(&self, image: ImageId) -> impl Iterator<Item = ProjectId> {
        let keys = (image, ProjectId(0))..=(image, ProjectId(u64::MAX));
        self.users.range(keys).map(|(_, project)| *project)
    }
}

/// Indexes an added or removed image, and notes the projects whose kept files this may change.
pub(crate) fn index_image(state: &mut State, image: &Image, is_present: bool) {
    let before = state.derived.files.clone();
    state.derived.files.index_image(image, is_present);
    let files = &state.derived.files;
    let mut touched: Vec<_> = files.users(image.id).collect();
    touched.push(image.spec.project);
    let digests = image.blobs().map(|file| file.sha256);
    // A file that gains or loses its payer changes the bill of every other project that holds it.
    for file in digests.filter(|digest| before.is_paid(*digest) != files.is_paid(*digest)) {
        for holder in files.holders(file) {
            match holder {
                Holder::Payer(id) | Holder::Image(id) => {
                    touched.extend(files.users(id));
                    touched.extend(state.images.get(&id).map(|image| image.spec.project));
                }
                Holder::Volume(id) => {
                    touched.extend(state.volumes.get(&id).map(|volume| volume.project))
                }
            }
        }
    }
    state.derived.files.touched.extend(touched);
}

/// Returns the project's kept files with their sizes in bytes.
pub fn files(state: &State, project: ProjectId) -> BTreeMap<Digest, u64> {
    let index = &state.derived.files;
    let is_snapshot = |image: &&Image| snapshot::of_image(state, image.id).is_some();
    let own_images = || image::of_project(state, project);
    // An image that was adopted for a child has no snapshot, so its owner keeps all of its files.
    let is_adopted = |image: &&Image| image.for_lab && !is_snapshot(image);
    // These are the files that the project needs, and that no billed image pays for.
    let used = index
        .uses
        .range((project, ImageId(0))..=(project, ImageId(u64::MAX)));
    let used = used.filter_map(|((_, id), _)| state.images.get(id));
    let used = used.filter(|image| !is_adopted(image));
    let is_needed = |image: &&Image| image.is_billed() || image.for_lab || is_snapshot(image);
    let images = used.chain(own_images().filter(is_needed));
    let images = images.chain(own_images_in_labs(state, project));
    let sources = volume::of_project(state, project).flat_map(Volume::blobs);
    let handouts =
        crate::identity::class::of_parent(state, project).flat_map(|class| &class.handouts);
    let archives = handouts.map(|handout| &handout.archive);
    let needed = images.flat_map(Image::blobs).chain(sources).chain(archives);
    let unpaid = needed.filter(|file| !index.is_paid(file.sha256));
    let adopted = own_images().filter(is_adopted).flat_map(Image::own_blobs);
    let all = unpaid.chain(adopted);
    let mut kept: BTreeMap<_, _> = all.map(|file| (file.sha256, file.size_bytes)).collect();
    // The project pays for some of them already, as files of its snapshots and backups.
    if !kept.is_empty() {
        let snapshots = own_images().filter(is_snapshot).flat_map(Image::own_blobs);
        let backups = backup::of_project(state, project).flat_map(Backup::blobs);
        for file in snapshots.chain(backups) {
            kept.remove(&file.sha256);
        }
    }
    kept
}

/// Returns the project's own images that its labs' definitions name. A definition keeps the image of
/// a deleted snapshot or clone, even if the lab has no server.
fn own_images_in_labs(state: &State, project: ProjectId) -> impl Iterator<Item = &Image> {
    lab::of_project(state, project)
        .filter_map(|lab| lab.own_definition.as_ref())
        .flat_map(|definition| &definition.servers)
        .filter_map(|server| state.images.get(&server.image))
        .filter(move |image| image.spec.project == project)
}

/// Returns the size of the project's kept files, as they are billed.
pub(crate) fn mib(state: &State, project: ProjectId) -> u64 {
    let sizes = files(state, project).into_values();
    sizes.fold(0, u64::saturating_add).div_ceil(1 << 20)
}

/// Returns the size of the project's kept files as it was metered at the end of the last entry.
pub fn metered_mib(state: &State, project: ProjectId) -> u64 {
    let open_run = usage::newest(state, Subject::Kept(project)).filter(|run| run.is_open());
    open_run.map_or(0, |run| run.size)
}

/// Refuses a first use of an image, or a new source without one, while the kept files alone exceed
/// the quota. They can, because the owner of a shared image may delete it at any time.
pub(crate) fn admit(
    state: &State,
    project: ProjectId,
    image: Option<ImageId>,
) -> Result<(), Refusal> {
    if image.is_some_and(|image| state.derived.files.uses.contains_key(&(project, image))) {
        return Ok(());
    }
    project::check(&[QuotaRow {
        resource: "image_mib",
        limit: project::find(state, project)?.quota.image_mib_max(),
        used: metered_mib(state, project),
        asked: 0,
    }])
}

/// Starts to bill what was free before cluster version 2.
pub(crate) fn review_all(state: &mut State) {
    let projects = state.projects.iter().map(|project| project.id);
    state.derived.files.touched.extend(projects);
}

/// Ends each entry: meters the kept files, and removes deleted images that have no user left.
pub(crate) fn settle(state: &mut State) {
    let mut touched = BTreeSet::new();
    for (id, project) in std::mem::take(&mut state.derived.files.changed) {
        let image = state.images.get(&id);
        // A billed image without a layer pays for all of its files, so its use adds no kept file.
        let pays_for_all =
            image.is_some_and(|image| image.is_billed() && image.spec.layer.is_none());
        if !pays_for_all {
            touched.insert(project);
        }
        if image.is_some_and(|image| image.deleted)
            && state.derived.files.users(id).next().is_none()
        {
            image::forget(state, id);
        }
    }
    touched.extend(std::mem::take(&mut state.derived.files.touched));
    if version::current(state) < version::ACCOUNTING {
        return;
    }
    for project in touched {
        let subject = Subject::Kept(project);
        match mib(state, project) {
            0 => usage::close(state, subject, state.time, EndReason::DeleteRequested),
            size => usage::begin_metering(state, subject, project, nube_billing::IMAGE, size),
        }
    }
}

/// Sets [`Image::for_lab`], which changes who pays for the image's files.
pub(crate) fn set_for_lab(state: &mut State, id: ImageId, for_lab: bool) {
    let changed = state
        .images
        .get(&id)
        .filter(|image| image.for_lab != for_lab);
    if let Some(mut image) = changed.cloned() {
        index_image(state, &image, false);
        image.for_lab = for_lab;
        index_image(state, &image, true);
        state.images.put(image);
    }
}
