//! Image replication between controllers with separate directories. A majority has the files when
//! an import returns, so they survive the loss of the controller that received them.

use std::ffi::CStr;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, micro_image};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Disk, kernel and initrd of the micro image.
const FILES: usize = 3;
pub const SIZE: Size = Size {
    controllers: 3,
    nodes: 1,
};

pub fn home(cloud: &Cloud, number: u32) -> PathBuf {
    cloud.dir().join(format!("controller-{number}"))
}

/// Counts a controller's complete image files. Partial files have longer names.
fn files(cloud: &Cloud, number: u32) -> usize {
    let files = fs::read_dir(home(cloud, number).join("images/sha256"));
    let files = files.into_iter().flatten().flatten();
    files.filter(|file| file.file_name().len() == 64).count()
}

/// A tmpfs too small for any image, unmounted on drop.
struct Small(PathBuf);

impl Small {
    fn mount(at: PathBuf) -> anyhow::Result<Self> {
        const OPTIONS: &CStr = c"size=1m,mode=700";
        fs::create_dir_all(&at)?;
        mount("none", &at, "tmpfs", MountFlags::empty(), OPTIONS)?;
        Ok(Self(at))
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.0, UnmountFlags::DETACH) {
            eprintln!("{} is still mounted: {error}", self.0.display());
        }
    }
}

/// Kills the controllers, and gives each its own image directory for its next start.
pub fn stop_and_separate(cloud: &Cloud) -> anyhow::Result<()> {
    for number in 1..=SIZE.controllers {
        cloud.process(&format!("controller-{number}"))?.kill()?;
        let path = home(cloud, number).join("controller.toml");
        let text = fs::read_to_string(&path)?;
        let shared = "image_dir = \"../images\"";
        let own = "image_dir = \"images\"";
        anyhow::ensure!(text.contains(shared), "{text}");
        fs::write(&path, text.replace(shared, own))?;
    }
    Ok(())
}

/// Gives each controller its own image directory. The third one's is too small.
fn separate(cloud: &Cloud) -> anyhow::Result<Small> {
    stop_and_separate(cloud)?;
    let small = Small::mount(home(cloud, 3).join("images"))?;
    cloud.start()?;
    Ok(small)
}

/// The third controller has none of the files.
fn export_from_third(cloud: &Cloud, to: &str) -> anyhow::Result<()> {
    let file = cloud.scratch().join(to).display().to_string();
    let third = cloud.config_for(3, false)?;
    // The export verifies the data against the registered digest.
    cloud.ctl(&["image", "export", "micro", &file, "--config", &third])?;
    Ok(())
}

#[test]
#[ignore = "CI"]
fn an_image_outlives_the_controller_that_took_it() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let _small = separate(&cloud)?;
    let image = micro_image()?;
    let image = image.to_str().context("a UTF-8 path")?;
    // The third controller would reject the upload for lack of space.
    let first = cloud.config_for(1, false)?;
    cloud.ctl(&["image", "import", image, "--config", &first])?;
    let copies = [1, 2, 3].map(|number| files(&cloud, number));
    assert_eq!(copies, [FILES, FILES, 0]);
    export_from_third(&cloud, "before.raw")?;

    // A controller that lost its files fetches them again.
    cloud.process("controller-2")?.kill()?;
    fs::remove_dir_all(home(&cloud, 2).join("images"))?;
    cloud.start()?;
    eventually("copies", Duration::from_secs(120), || {
        anyhow::ensure!(files(&cloud, 2) == FILES, "{}", files(&cloud, 2));
        Ok(())
    })?;

    // Destroy the controller that received the upload.
    cloud.process("controller-1")?.kill()?;
    fs::remove_dir_all(home(&cloud, 1))?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    cloud.launch("web")?;
    assert_eq!(cloud.ssh("web", &["hostname"])?, "web");
    export_from_third(&cloud, "after.raw")
}
