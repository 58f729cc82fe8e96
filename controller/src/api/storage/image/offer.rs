//! Shares images with other projects or makes them public.

use nube_state::storage::image::OfferImage;
use nube_state::{Command, State};
use nube_types::{ImageId, Name};
use tonic::Status;

use crate::api::mutate::{Change, Done, mutate};
use crate::api::resolve;
use crate::auth::Permit;
use crate::context::{Context, SharedContext};

pub(super) struct Offer<'a> {
    /// Name or id; a name may have a version, as `debian@12`.
    pub image: &'a str,
    /// The project to share with, or `None` for all projects.
    pub with: Option<Name>,
    /// False withdraws the offer.
    pub offered: bool,
    /// The offer is for the project's children, instead of what `with` says.
    pub to_children: bool,
}

/// Shares the named version, or the newest. Withdrawing by plain name applies to all versions, so
/// that no older version stays shared by accident.
pub(super) async fn change<T: Sync>(
    context: &SharedContext,
    permit: &Permit,
    change: &Change<T>,
    offer: Offer<'_>,
) -> Result<Done, Status> {
    read_newest(context, offer.image).await?;
    let command = |state: &State| {
        let image = resolve::own_image(state, permit.project, offer.image)?;
        Ok(Command::OfferImage(OfferImage {
            project: permit.project,
            image: image.id,
            with: offer.with.clone(),
            offered: offer.offered,
            to_children: offer.to_children,
            all_versions: !offer.offered && !names_version(offer.image),
        }))
    };
    mutate(context, change, permit, command).await
}

/// A plain name means the newest version. A stale view would silently resolve it to another one, so
/// catch up first.
pub(super) async fn read_newest(context: &Context, image: &str) -> Result<(), Status> {
    if !names_version(image) {
        context.read().await?;
    }
    Ok(())
}

/// Whether the reference pins one version.
pub(super) fn names_version(image: &str) -> bool {
    resolve::image_reference(image).contains('@') || image.parse::<ImageId>().is_ok()
}
