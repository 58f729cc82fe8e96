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
const FONT_EXTENSIONS: [&str; 3] = ["ttf", "otf", "ttc"];
/// The limit on nested directories also ends a loop of symbolic links.
const DEPTH_MAX: u32 = 4;

/// Renders an invoice as a PDF. If `font` is given, it replaces the built-in font.
pub async fn pdf(document: Invoice, font: Option<Vec<u8>>) -> Result<Vec<u8>> {
    let render = move || {
        let text = invoice::text(&document);
        let lacking = match &font {
            Some(font) => invoice::lacking(font, &text),
            None => invoice::lacking_by_default(&text),
        };
        // An installed font may be one that cannot be embedded.
        invoice::pdf(&document, font.as_deref(), &fallbacks(lacking))
            .or_else(|_| invoice::pdf(&document, font.as_deref(), &[]))
    };
    let rendered = tokio::task::spawn_blocking(render).await;
    rendered
        .map_err(|error| Error::failed(error.to_string()))?
        .map_err(Error::failed)
}

/// Returns the first installed fonts that together have the `lacking` characters.
fn fallbacks(mut lacking: String) -> Vec<Vec<u8>> {
    let user_fonts = std::env::home_dir().map(|home| home.join(".local/share/fonts"));
    let mut directories = DIRECTORIES.into_iter().map(PathBuf::from).chain(user_fonts);
    let mut files = Vec::new();
    let mut fonts = Vec::new();
    while !lacking.is_empty() {
        if let Some(file) = files.pop() {
            // An unreadable font has no characters.
            let font = std::fs::read(file).unwrap_or_default();
            let still_lacking = invoice::lacking(&font, &lacking);
            if still_lacking != lacking {
                lacking = still_lacking;
                fonts.push(font);
            }
        } else if let Some(directory) = directories.next() {
            files = font_files(&directory, DEPTH_MAX);
            // Regular weights are taken first, and the order is the same on every machine.
            files.sort_by_key(|file| (!file.to_string_lossy().contains("Regular"), file.clone()));
            // The files are taken from the end.
            files.reverse();
        } else {
            break;
        }
    }
    fonts
}

/// Returns the font files at or below `path`, at most `depth` directories deep.
fn font_files(path: &Path, depth: u32) -> Vec<PathBuf> {
    let extension = path
        .extension()
        .map(|extension| extension.to_ascii_lowercase());
    if extension.is_some_and(|extension| FONT_EXTENSIONS.iter().any(|font| extension == *font)) {
        return vec![path.to_owned()];
    }
    // Most machines lack some of the directories.
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let entries = entries.filter(|_| depth > 0);
    entries
        .flat_map(|entry| font_files(&entry.path(), depth - 1))
        .collect()
}
