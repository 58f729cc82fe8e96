//! A target keeps plain and encrypted backups side by side.

use sha2::{Digest, Sha256};

use super::*;

fn open(directory: &tempfile::TempDir) -> anyhow::Result<Target> {
    let owner = Owner {
        fingerprint: "f".to_owned(),
        keys: vec![(None, [1; 32])],
    };
    Target::open(
        &Location::Directory(directory.path().to_owned()),
        None,
        &owner,
        true,
    )
}

fn file(text: &str) -> Blob {
    Blob {
        sha256: Sha256::digest(text).into(),
        size_bytes: text.len() as u64,
    }
}

/// Takes a backup that lists `listed`, of which the cluster can still read `readable`.
async fn back_up(
    target: &Target,
    backup: Listed,
    readable: &[&str],
    listed: &[&str],
) -> anyhow::Result<()> {
    for text in readable {
        target
            .store(backup.form, &file(text), cipher::data((*text).to_owned()))
            .await?;
    }
    let files = Vec::from_iter(listed.iter().map(|text| hex::encode(file(text).sha256)));
    target
        .complete(
            backup,
            &List {
                state: files[0].clone(),
                files,
            },
        )
        .await
}

#[tokio::test]
async fn plain_files_go_with_their_last_backup_unless_they_are_the_only_copy() -> anyhow::Result<()>
{
    let directory = tempfile::tempdir()?;
    let target = open(&directory)?;
    let both = ["kept", "lost"];
    back_up(
        &target,
        Listed {
            time_ms: 1,
            form: Form::Plain,
        },
        &both,
        &both,
    )
    .await?;
    back_up(
        &target,
        Listed {
            time_ms: 2,
            form: Form::Encrypted(None),
        },
        &["kept"],
        &both,
    )
    .await?;
    let lacks = async |form| target.missing(form, both.map(file).to_vec()).await;
    target.expire(2).await?;
    assert_eq!(lacks(Form::Plain).await?, []);
    target.expire(1).await?;
    assert_eq!(lacks(Form::Plain).await?, [file("kept")]);
    assert_eq!(lacks(Form::Encrypted(None)).await?, [file("lost")]);
    for text in both {
        let data = target
            .read(Form::Encrypted(None), &file(text).sha256)
            .await?;
        assert_eq!(cipher::collect(data).await?, text.as_bytes());
    }
    Ok(())
}

#[tokio::test]
async fn wrong_bytes_are_not_encrypted_and_a_changed_file_is_noticed() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let target = open(&directory)?;
    let (form, right) = (Form::Encrypted(None), file("right"));
    let refused = target.store(form, &right, cipher::data("wrong")).await;
    assert!(refused.is_err_and(|error| is_lost(&error)));
    assert!(target.stored_sizes().await?.is_empty());

    target.store(form, &right, cipher::data("right")).await?;
    assert!(target.is_intact(form, &right).await?);
    let name = hex::encode(target.name(form, &right.sha256)?);
    let path = directory.path().join("nube-f/sha256").join(name);
    let mut bytes = std::fs::read(&path)?;
    bytes[33] ^= 1;
    std::fs::write(path, bytes)?;
    assert!(!target.is_intact(form, &right).await?);
    Ok(())
}
