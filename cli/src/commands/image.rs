//! The `image` commands.

pub mod args;
mod build;
pub mod catalog;
mod export;
mod import;
mod manifest;
mod offer;

use std::time::Duration;

use nube_client::Client;
use nube_client::error::Result;
use nube_present::image::{boot, consistency, sharing};
use nube_present::text::{amount_mib, enum_word, escape, mib, money, or_dash, time};
use nube_proto::v1::{
    CreateImageRequest, Datasource, DeleteImageRequest, DiskFormat, GetImageRequest, Image,
    ListImagesRequest, ListImagesResponse, UserDataSupport,
};
use nube_types::Labels;

use self::args::{Image as Verb, ImportOptions};
use super::{App, snapshot};
use crate::output::table::{Fields, Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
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
            snapshot::warn_if_crash_consistent(image.disk_use());
            app.output.message(&image, |_| details(&image))
        }
        Verb::Import { .. } | Verb::Catalog(_) => Ok(()),
        Verb::Pull {
            image,
            name,
            catalog,
        } => {
            let image = catalog::pull(&client, &image, name, &catalog).await?;
            app.output.message(&image, |_| details(&image))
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
            let all = list_all(&client, filter.labels()).await?;
            app.output.message(&all, |style| table(style, &all.images))
        }
        Verb::Show { image } => {
            let image = get(&client, image).await?;
            app.output.message(&image, |_| details(&image))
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
    app.output.message(&image, |_| details(&image))
}

/// Copying a large disk on a slow host takes a long time.
const CREATE_MAX: Duration = Duration::from_secs(3600);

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
    client.slow(CREATE_MAX).call("create image", request).await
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
    let say = |_| format!("deleted {}\n", escape(&image));
    app.output.message(&done, say)
}

fn table(style: Style, images: &[Image]) -> String {
    let header = [
        "NAME",
        "VERSION",
        "+ARCH",
        "USER",
        "BOOT",
        "SHARED",
        "+>MEMORY MIN",
        "+>DISK MIN",
        ">STORED",
        ">A MONTH",
        "+ID",
        "+CREATED",
    ];
    let mut table = Table::new(style, &header);
    for image in images {
        table.row([
            image.name.as_str().into(),
            or_dash(&image.version).into(),
            or_dash(&image.architecture).into(),
            or_dash(&image.user).into(),
            boot(image).into(),
            offer::summary(image).into(),
            mib(image.memory_mib_min).into(),
            mib(image.disk_mib_min).into(),
            amount_mib(image.stored_mib).into(),
            match image.offered_by.as_str() {
                "" => money(image.price_nanos_per_month, 4).into(),
                // The owning project pays for the storage.
                _ => or_dash("").into(),
            },
            image.id.as_str().into(),
            time(image.created_at_ms).into(),
        ]);
    }
    table.render_or("no images; `cloudctl image import DIR` registers one")
}

/// An older controller leaves the field unset; its guests read the seed.
fn datasource(image: &Image) -> &'static str {
    match image.datasource() {
        Datasource::Ec2 => "ec2",
        Datasource::Nocloud => "nocloud",
        Datasource::NocloudNet => "nocloud-net",
        Datasource::ConfigDrive => "config-drive",
        Datasource::Unspecified | Datasource::Seed => "seed",
    }
}

fn details(i: &Image) -> String {
    let mut fields = Fields::default();
    fields.add("name", &i.name);
    fields.add("id", &i.id);
    fields.add("version", &i.version);
    fields.add("architecture", &i.architecture);
    fields.add("login user", &i.user);
    fields.add("boot", boot(i));
    fields.add("hardware", nube_present::hardware::line(i.hardware));
    fields.add("datasource", datasource(i));
    fields.add("listens on", i.exposed_ports.join(", "));
    for (name, blob) in [
        ("disk", &i.disk),
        ("kernel", &i.kernel),
        ("initrd", &i.initrd),
    ] {
        let Some(blob) = blob else { continue };
        let mut text = format!("{} bytes", blob.size_bytes);
        if !blob.sha256.is_empty() {
            text = format!("{text}, sha256 {}", blob.sha256);
        }
        fields.add(name, text);
    }
    let format = DiskFormat::try_from(i.disk_format).unwrap_or_default();
    fields.add(
        "disk format",
        enum_word(format.as_str_name(), "DISK_FORMAT"),
    );
    fields.add(
        "disk size",
        format!("{} bytes in the guest", i.virtual_size_bytes),
    );
    fields.add("cmdline", &i.cmdline);
    let least = format!(
        "{} memory, {} disk",
        mib(i.memory_mib_min),
        mib(i.disk_mib_min)
    );
    fields.add("at least", least);
    let memory =
        (i.default_memory_mib > 0).then(|| format!("{} memory", mib(i.default_memory_mib)));
    let vcpus = (i.default_vcpus > 0).then(|| format!("{} vCPU", i.default_vcpus));
    let defaults: Vec<String> = memory.into_iter().chain(vcpus).collect();
    fields.add("by default", defaults.join(", "));
    let user_data = match i.user_data_support() {
        UserDataSupport::Unspecified => "",
        UserDataSupport::None => "no cloud-init found",
        UserDataSupport::Scripts => "scripts",
        UserDataSupport::CloudInit => "cloud-init",
    };
    fields.add("user-data", user_data);
    fields.add("copy", consistency(i.disk_use()));
    let mut stored = amount_mib(i.stored_mib);
    if i.offered_by.is_empty() {
        stored = format!("{stored}, {} a month", money(i.price_nanos_per_month, 4));
    }
    fields.add("stored", stored);
    fields.add("shared", sharing(i));
    fields.add("labels", super::label::text(&i.labels));
    fields.add("created", time(i.created_at_ms));
    fields.render()
}

#[cfg(test)]
mod test {
    use super::*;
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
        let list = table(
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
