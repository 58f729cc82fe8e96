//! The `image` commands.

pub mod args;
mod build;
pub mod catalog;
mod export;
mod import;
mod manifest;
mod offer;

use nube_client::Client;
use nube_client::error::Result;
use nube_client::instance::COPY_ATTEMPT_MAX;
use nube_proto::v1::{
    CreateImageRequest, DeleteImageRequest, GetImageRequest, Image, ListImagesRequest,
    ListImagesResponse,
};
use nube_types::Labels;

use self::args::{Image as Verb, ImportOptions};
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    // The catalog and the dry run of an import need no cluster.
    let verb = match verb {
        Verb::Import { source, options } => return import_all(app, source, options).await,
        Verb::Catalog(file) => return catalog::list(app, &file),
        verb => verb,
    };
    let client = app.client()?;
    match verb {
        Verb::Create {
            name,
            from,
            version,
        } => {
            let image = create(&client, name, from, version).await?;
            app.output.details(&image)
        }
        Verb::Import { .. } | Verb::Catalog(_) => Ok(()),
        Verb::Pull {
            image,
            name,
            catalog,
        } => {
            let image = catalog::pull(&client, &image, name, &catalog).await?;
            app.output.details(&image)
        }
        Verb::Build { request, version } => {
            // Check that the cluster responds before a build that takes minutes.
            list_all(&client, Labels::new()).await?;
            let options = ImportOptions {
                version,
                ..ImportOptions::default()
            };
            import_all(app, build::run(request).await?, options).await
        }
        Verb::Export {
            image,
            file,
            format,
        } => export::run(&client, get(&client, image).await?, file, format).await,
        Verb::List(filter) => {
            let response = list_all(&client, filter.labels()).await?;
            app.output.list(&response, &response.images)
        }
        Verb::Show { image } => {
            let image = get(&client, image).await?;
            app.output.details(&image)
        }
        Verb::Publish { image } => offer::set_public(app, &client, image, true).await,
        Verb::Unpublish { image } => offer::set_public(app, &client, image, false).await,
        Verb::Share { image, with } => offer::set_share(app, &client, image, with, true).await,
        Verb::Unshare { image, with } => offer::set_share(app, &client, image, with, false).await,
        Verb::Delete {
            image,
            all_versions,
        } => delete(app, &client, image, all_versions).await,
    }
}

async fn import_all(app: &App, source: String, options: ImportOptions) -> Result<()> {
    // Import the container variant first, because a plain name refers to the newest version.
    if let Some((source, options)) = import::for_containers(&source, &options) {
        import::run(app, source, options).await?;
    }
    let image = import::run(app, source, options).await?;
    app.output.details(&image)
}

/// Creates an image from an instance's disk.
pub async fn create(
    client: &Client,
    name: String,
    instance: String,
    version: String,
) -> Result<Image> {
    let request = CreateImageRequest {
        request_id: client.request_id(),
        name,
        instance,
        version,
        ..Default::default()
    };
    let client = client.slow(COPY_ATTEMPT_MAX);
    client.call("create image", request).await
}

pub async fn get(client: &Client, image: String) -> Result<Image> {
    let request = GetImageRequest { image };
    client.call("show image", request).await
}

async fn list_all(client: &Client, labels: Labels) -> Result<ListImagesResponse> {
    let request = ListImagesRequest {
        labels,
        ..Default::default()
    };
    client.all("list images", request).await
}

async fn delete(app: &App, client: &Client, image: String, all_versions: bool) -> Result<()> {
    let request = DeleteImageRequest {
        request_id: client.request_id(),
        image: image.clone(),
        all_versions,
    };
    let done = client.call("delete image", request).await?;
    app.output.line(&done, &format!("deleted {image}"))
}

#[cfg(test)]
mod test {
    use nube_proto::v1::DiskFormat;

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};
    use nube_proto::v1::Blob;

    #[test]
    fn images_are_golden() {
        let blob = |byte: &str, size_bytes: u64| {
            Some(Blob {
                sha256: byte.repeat(32),
                size_bytes,
            })
        };
        let image = Image {
            id: "img-00000000000000aa".into(),
            name: "micro".into(),
            version: "2026.11".into(),
            architecture: "x86_64".into(),
            user: "nube".into(),
            disk: blob("ab", 4_194_304),
            disk_format: DiskFormat::Qcow2 as i32,
            virtual_size_bytes: 67_108_864,
            kernel: blob("cd", 9_000_000),
            initrd: blob("ef", 3_000_000),
            cmdline: "console=ttyS0".into(),
            memory_mib_min: 128,
            disk_mib_min: 64,
            created_at_ms: 1_790_000_000_000,
            stored_mib: 16,
            price_nanos_per_month: 798_438,
            ..Image::default()
        };
        let size = |size_bytes| {
            Some(Blob {
                sha256: String::new(),
                size_bytes,
            })
        };
        let public = Image {
            name: "debian-12".into(),
            offered_by: "default".into(),
            public: true,
            disk: size(300_000_000),
            kernel: None,
            initrd: None,
            cmdline: String::new(),
            price_nanos_per_month: 0,
            ..image.clone()
        };
        let shared = Image {
            name: "acme/web".into(),
            offered_by: "acme".into(),
            public: false,
            ..public.clone()
        };
        let own = Image {
            shared_with: vec!["bee".into(), "cow".into()],
            exposed_ports: vec!["53/udp".into(), "8080/tcp".into()],
            ..image.clone()
        };
        let list = list(
            Style::default(),
            &[image, own.clone(), public.clone(), shared],
        );
        assert!(
            list.lines().all(|line| line.chars().count() <= 80),
            "{list}"
        );
        let text = [list, details(&own), details(&public)].join("\n");
        crate::golden::check("image", &text);
    }
}
