//! Tests of the `backup` commands.

use clap::Parser;
use nube_present::resource::storage::backup::interval;

use super::*;

#[test]
fn a_command_names_one_disk() {
    for (line, is_valid) in [
        ("create web", true),
        ("create --volume data --no-wait", true),
        ("create", false),
        ("create web --volume data", false),
        ("list", true),
        ("list web --volume data", false),
        ("schedule web --every 1d --keep 7", true),
        ("schedule web --every 5m --keep-daily 7", true),
        ("schedule web --every 4m --keep 7", false),
        ("schedule web --every 1d", false),
        ("schedule web --every 1d --keep 0", false),
        ("unschedule --volume data", true),
        ("unschedule", false),
        ("restore old data --backend ceph", true),
    ] {
        let words = ["cloudctl", "backup"].into_iter().chain(line.split(' '));
        let parsed = crate::args::Cli::try_parse_from(words);
        assert_eq!(parsed.is_ok(), is_valid, "{line}: {parsed:?}");
    }
}

#[test]
fn a_deleted_disk_is_found_by_its_name_and_kind() {
    let backup = Backup {
        source_id: VolumeId(7).to_string(),
        source_name: "web".into(),
        ..Backup::default()
    };
    let was = |instance: &str, volume: &str| {
        let instance = instance.into();
        let volume = volume.into();
        was_named(&backup, &BackupSource { instance, volume })
    };
    assert!(was("", "web") && was("", &backup.source_id));
    assert!(!was("web", "") && !was("", "data"));
}

#[test]
fn an_interval_has_its_largest_exact_unit() {
    let shown = [86_400, 90_000, 900, 901].map(interval);
    assert_eq!(shown, ["1d", "25h", "15m", "901s"]);
}
