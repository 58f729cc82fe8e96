//! Image files where each controller has a directory of its own: a majority has them when
//! an import is answered, and the loss of the controller that took them is no loss.

use std::ffi::CStr;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, micro_image};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Disk, kernel and initrd of the micro image.
const FILES: usize = 3;
const SIZE: Size = Size {
    controllers: 3,
    nodes: 1,
};

fn home(cloud: &Cloud, number: u32) -> PathBuf {
    cloud.dir().join(format!("controller-{number}"))
}

/// Image files in a controller's own directory; those that are still on their way have a
/// longer name.
fn files(cloud: &Cloud, number: u32) -> usize {
    let files = fs::read_dir(home(cloud, number).join("images/sha256"));
    let files = files.into_iter().flatten().flatten();
    files.filter(|file| file.file_name().len() == 64).count()
}

/// A volume on which there is never room for an image; it ends with the test.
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

/// Each controller gets a directory of its own, and the third one no room in it.
fn separate(cloud: &Cloud) -> anyhow::Result<Small> {
    for number in 1..=SIZE.controllers {
        cloud.process(&format!("controller-{number}"))?.kill()?;
        let path = home(cloud, number).join("controller.toml");
        let text = fs::read_to_string(&path)?;
        let (shared, own) = ("image_dir = \"../images\"", "image_dir = \"images\"");
        anyhow::ensure!(text.contains(shared), "{text}");
        fs::write(&path, text.replace(shared, own))?;
    }
    let small = Small::mount(home(cloud, 3).join("images"))?;
    cloud.start()?;
    Ok(small)
}

/// A client's configuration that names one controller alone.
fn client_of(cloud: &Cloud, number: u16) -> anyhow::Result<String> {
    let text = fs::read_to_string(cloud.dir().join("client.toml"))?;
    let rest = text.split_once(']').context("a list of endpoints")?.1;
    let port = cloud.base_port() + number - 1;
    let config = cloud.dir().join(format!("client-{number}.toml"));
    fs::write(&config, format!("endpoints = [\"127.0.0.1:{port}\"]{rest}"))?;
    Ok(config.display().to_string())
}

/// The third controller has none of the files.
fn export_from_third(cloud: &Cloud, to: &str) -> anyhow::Result<()> {
    let file = cloud.scratch().join(to).display().to_string();
    let third = client_of(cloud, 3)?;
    // It compares what came with the digest of what was registered.
    cloud.ctl(&["image", "export", "micro", &file, "--config", &third])?;
    Ok(())
}

#[test]
fn an_image_outlives_the_controller_that_took_it() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let _small = separate(&cloud)?;
    let image = micro_image()?;
    let image = image.to_str().context("a UTF-8 path")?;
    // The third one would refuse it, for want of room.
    let first = client_of(&cloud, 1)?;
    cloud.ctl(&["image", "import", image, "--config", &first])?;
    let copies = [1, 2, 3].map(|number| files(&cloud, number));
    assert_eq!(copies, [FILES, FILES, 0]);
    export_from_third(&cloud, "before.raw")?;

    // One that lost its files gets them again.
    cloud.process("controller-2")?.kill()?;
    fs::remove_dir_all(home(&cloud, 2).join("images"))?;
    cloud.start()?;
    eventually("copies", Duration::from_secs(120), || {
        anyhow::ensure!(files(&cloud, 2) == FILES, "{}", files(&cloud, 2));
        Ok(())
    })?;

    // Now the other one is lost with everything that it had.
    cloud.process("controller-1")?.kill()?;
    fs::remove_dir_all(home(&cloud, 1))?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    cloud.launch("web")?;
    assert_eq!(cloud.ssh("web", &["hostname"])?, "web");
    export_from_third(&cloud, "after.raw")
}
