//! The disk fills up. What is asked for then is refused in words and leaves nothing; what runs
//! goes on; and with room again, the same commands work.

use std::time::Duration;

use anyhow::Context;
use nube_e2e::moment::kept;
use nube_harness::{Cloud, Room, Size, eventually, micro_image};

const MIB: u64 = 1 << 20;
/// Controllers leave as much to their log.
const RESERVED: u64 = 1024 * MIB;
/// Logs grow meanwhile.
const GROWTH: u64 = 16 * MIB;

#[test]
fn a_full_disk_refuses_in_words_and_keeps_nothing() -> anyhow::Result<()> {
    let room = Room::make("16G")?;
    let cloud = Cloud::empty_in(
        room.path(),
        Size {
            controllers: 1,
            nodes: 1,
        },
    )?;
    cloud.start()?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    let micro = micro_image()?;
    let micro = micro.to_str().context("a UTF-8 path")?;
    cloud.ctl(&["image", "import", micro])?;
    cloud.launch("web")?;
    cloud.ssh("web", &["echo written > kept; sync"])?;
    kept(&cloud, Duration::from_secs(120))?;

    let other = cloud.scratch().join("other.raw");
    std::fs::write(&other, vec![7; 64 << 20])?;
    let other = other.to_str().context("a UTF-8 path")?;
    let import = [
        "image", "import", other, "--name", "other", "--user", "root",
    ];
    let import = [&import[..], &["--format", "raw", "--firmware", "bios"]].concat();
    let commands = [
        &import[..],
        &["image", "create", "golden", "--from", "web"],
        &["clone", "web", "copy"],
        &["snapshot", "create", "before", "--from", "web"],
    ];
    let filler = room.fill(RESERVED / 2)?;
    let before = room.free_bytes()?;
    for command in commands {
        let refused = cloud.try_ctl(command)?;
        println!("{command:?}: {}", refused.err);
        assert!(matches!(refused.code, Some(1 | 6)), "{refused:?}");
        assert!(refused.err.contains("room"), "{refused:?}");
    }
    eventually("all room is given back", Duration::from_secs(30), || {
        let now = room.free_bytes()?;
        anyhow::ensure!(
            now + GROWTH > before,
            "{now} bytes free instead of {before}"
        );
        Ok(())
    })?;
    // A guest that continues needs next to nothing.
    cloud.launch("small")?;
    assert_eq!(cloud.ssh("web", &["cat kept"])?, "written");

    std::fs::remove_file(filler)?;
    for command in commands {
        cloud.ctl(command)?;
    }
    assert_eq!(cloud.ssh("copy", &["cat kept"])?, "written");
    cloud.verify_bill()
}
