//! Makes the PDF of an invoice, with this machine's fonts for what the built-in one lacks.

use std::path::{Path, PathBuf};

use nube_present::invoice;
use nube_proto::v1::Invoice;

use nube_client::error::{Error, Result};

const DIRECTORIES: [&str; 4] = [
    "/usr/share/fonts",
    "/usr/local/share/fonts",
    "/Library/Fonts",
    "/System/Library/Fonts",
];
/// Also ends a loop of symbolic links.
const DEPTH_MAX: u32 = 4;

/// `font` replaces the built-in one.
pub async fn pdf(document: Invoice, font: Option<Vec<u8>>) -> Result<Vec<u8>> {
    let make = move || {
        let text = invoice::text(&document);
        let lacking = match &font {
            Some(font) => invoice::lacking(font, &text),
            None => invoice::lacking_by_default(&text),
        };
        // An installed font may be one that cannot be embedded.
        invoice::pdf(&document, font.as_deref(), &fallbacks(lacking))
            .or_else(|_| invoice::pdf(&document, font.as_deref(), &[]))
    };
    let made = tokio::task::spawn_blocking(make).await;
    made.map_err(|error| Error::failed(error.to_string()))?
        .map_err(Error::failed)
}

/// The first installed fonts that have these characters.
fn fallbacks(mut lacking: String) -> Vec<Vec<u8>> {
    let own = std::env::home_dir().map(|it| it.join(".local/share/fonts"));
    let mut directories = DIRECTORIES.into_iter().map(PathBuf::from).chain(own);
    let (mut files, mut fonts) = (Vec::new(), Vec::new());
    while !lacking.is_empty() {
        if let Some(file) = files.pop() {
            // An unreadable font has no characters.
            let font = std::fs::read(file).unwrap_or_default();
            let left = invoice::lacking(&font, &lacking);
            if std::mem::replace(&mut lacking, left) != lacking {
                fonts.push(font);
            }
        } else if let Some(directory) = directories.next() {
            files = font_files(&directory, DEPTH_MAX);
            // Regular weights are taken first, and the order is the same on every machine.
            files.sort_by_key(|it| (!it.to_string_lossy().contains("Regular"), it.clone()));
            files.reverse();
        } else {
            break;
        }
    }
    fonts
}

fn font_files(path: &Path, depth: u32) -> Vec<PathBuf> {
    let ending = path.extension().map(|it| it.to_ascii_lowercase());
    if ending.is_some_and(|it| ["ttf", "otf", "ttc"].iter().any(|known| it == *known)) {
        return vec![path.to_owned()];
    }
    // Most machines lack some of the directories.
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let entries = entries.filter(|_| depth > 0);
    entries
        .flat_map(|it| font_files(&it.path(), depth - 1))
        .collect()
}
