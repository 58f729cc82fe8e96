//! Uses a VM's screen through `cloudctl screen`, with vncdotool.

mod viewer;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, eventually, run};
use serde_json::Value;

pub use self::viewer::Viewer;
use crate::foreign::BOOT_LIMIT;
use crate::guest_tool;

/// The blue of VGA's text mode and of GRUB's menu.
pub const BLUE: [u8; 3] = [0, 0, 168];

const MEASURE: &str = "
import json, sys
from PIL import Image
image = Image.open(sys.argv[1], formats=['PNG']).convert('RGB')
color = max(image.getcolors(1 << 24))[1]
print(json.dumps([image.width, image.height, color]))";

#[derive(Debug)]
pub struct Picture {
    pub width: u32,
    pub height: u32,
    /// The most frequent color.
    pub background: [u8; 3],
}

impl Picture {
    fn read(png: &Path) -> Result<Self> {
        let printed = run(guest_tool("vnc", "python")?.args(["-c", MEASURE]).arg(png))?.ok()?;
        fs::remove_file(png)?;
        let (width, height, background) = serde_json::from_str(&printed)?;
        Ok(Self {
            width,
            height,
            background,
        })
    }

    /// Runs `cloudctl screenshot`.
    pub fn of(cloud: &Cloud, name: &str) -> Result<Self> {
        let png = cloud.scratch().join("screenshot.png");
        run(cloud.command(&["screenshot", name])?.arg(&png))?.ok()?;
        Self::read(&png)
    }

    /// The comparison allows for the rounding of a screen with fewer bits per pixel.
    pub fn is_mostly(&self, color: [u8; 3]) -> bool {
        let mut channels = self.background.into_iter().zip(color);
        channels.all(|(found, wanted)| found.abs_diff(wanted) <= 8)
    }
}

/// A running `cloudctl screen`, killed on drop.
pub struct Screen {
    child: Child,
    dir: PathBuf,
    logins: usize,
}

impl Screen {
    /// `arguments` start with the VM's name.
    pub fn open(cloud: &Cloud, arguments: &[&str]) -> Result<Self> {
        static OPENED: AtomicU32 = AtomicU32::new(0);
        let number = OPENED.fetch_add(1, Ordering::Relaxed);
        let dir = cloud.scratch().join(format!("screen-{number}"));
        fs::create_dir(&dir)?;
        let mut command = cloud.command(&["screen", "-o", "json"])?;
        command.args(arguments).stdin(Stdio::null());
        command.stdout(File::create(dir.join("out"))?);
        let child = command.stderr(File::create(dir.join("err"))?).spawn()?;
        Ok(Self {
            child,
            dir,
            logins: 0,
        })
    }

    /// Returns what the command has written to its standard error so far.
    pub fn messages(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join("err"))?)
    }

    /// The port, and the password for the next login.
    pub fn credentials(&self) -> Result<(u16, String)> {
        let line: Value = eventually("it prints a password", PATIENCE, || {
            let out = fs::read_to_string(self.dir.join("out"))?;
            let messages = self.messages()?;
            let newest = out.lines().skip(self.logins).last();
            Ok(serde_json::from_str(newest.context(messages)?)?)
        })?;
        let address = text(&line, "address")?;
        let port = address.strip_prefix("127.0.0.1:").context("not loopback")?;
        Ok((port.parse()?, text(&line, "password")?))
    }

    pub fn viewer(&mut self) -> Result<Viewer> {
        let (port, password) = self.credentials()?;
        let viewer = Viewer::connect(port, &password)?;
        self.logins += 1;
        Ok(viewer)
    }

    /// Returns vncdotool with these commands for a new connection.
    fn command(&mut self, commands: &[&str]) -> Result<std::process::Command> {
        let (port, password) = self.credentials()?;
        let mut vncdo = guest_tool("vnc", "vncdo")?;
        vncdo.arg(format!("--server=127.0.0.1::{port}"));
        vncdo.arg(format!("--password={password}"));
        vncdo.args(["--timeout=120", "--force-caps", "--delay=40"]);
        // QEMU drops unread input when a client hangs up, so end with a round trip.
        vncdo
            .args(commands)
            .args(["capture", "screen.png"])
            .current_dir(&self.dir);
        self.logins += 1;
        Ok(vncdo)
    }

    pub fn vncdo(&mut self, commands: &[&str]) -> Result<()> {
        let done = run(&mut self.command(commands)?)?;
        done.ok().context(self.messages()?).map(drop)
    }

    /// Presses a key that makes QEMU exit, after which vncdotool may wait for a picture in vain.
    pub fn press_and_await(
        &mut self,
        key: &str,
        await_exit: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let mut vncdo = self.command(&["key", key])?.spawn()?;
        let exited = await_exit();
        vncdo.kill()?;
        vncdo.wait()?;
        exited
    }

    pub fn enter(&mut self, line: &str) -> Result<()> {
        self.vncdo(&["type", line, "key", "enter"])
    }

    pub fn click(&mut self, x: u32, y: u32) -> Result<()> {
        self.vncdo(&["move", &x.to_string(), &y.to_string(), "click", "1"])
    }

    pub fn capture(&mut self) -> Result<Picture> {
        self.vncdo(&[])?;
        Picture::read(&self.dir.join("screen.png"))
    }

    pub fn wait_for(&mut self, background: [u8; 3]) -> Result<()> {
        let mut pause = Duration::ZERO;
        eventually(&format!("the screen is {background:?}"), BOOT_LIMIT, || {
            // Continuous captures would take a whole core from the guests that are booting.
            std::thread::sleep(pause);
            let begun = Instant::now();
            let picture = self.capture()?;
            pause = begun.elapsed() * 3;
            ensure!(picture.is_mostly(background), "{picture:?}");
            Ok(())
        })
    }

    /// Waits until it exits with an error, and returns its messages.
    pub fn failure(&mut self) -> Result<String> {
        let status = eventually("`cloudctl screen` exits", PATIENCE, || {
            self.child.try_wait()?.context("it still runs")
        })?;
        ensure!(status.code().is_some_and(|code| code != 0), "{status}");
        self.messages()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("`cloudctl screen` was not stopped: {error}");
        }
    }
}
