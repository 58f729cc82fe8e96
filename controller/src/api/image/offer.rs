//! Images that other projects may launch from.

use nube_state::image::OfferImage;
use nube_state::{Command, State};
use nube_types::{ImageId, Name};
use tonic::Status;

use crate::api::mutate::{Change, Done, mutate};
use crate::api::resolve;
use crate::auth::Permit;
use crate::context::{Context, SharedContext};

/// What a message asks for.
pub(super) struct Offer<'a> {
    /// Name or id; a name may have a version, as `debian@12`.
    pub image: &'a str,
    /// A project; absent: all of them.
    pub with: Option<Name>,
    /// False: the offer ends.
    pub offered: bool,
}

/// Offers one version: the newest, unless another one is named. An offer ends for all of
/// them, unless one is named: who takes a name back does not mean to leave an older version.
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
            all_versions: !offer.offered && !names_version(offer.image),
        }))
    };
    mutate(context, change, permit, command).await
}

/// A plain name means the newest version, and an older state would not refuse it but mean
/// another one.
pub(super) async fn read_newest(context: &Context, image: &str) -> Result<(), Status> {
    if !names_version(image) {
        context.read().await?;
    }
    Ok(())
}

/// The reference means one version, now and later.
pub(super) fn names_version(image: &str) -> bool {
    resolve::image_reference(image).contains('@') || image.parse::<ImageId>().is_ok()
}
