//! QR codes, for authenticator apps.

use qrcodegen::{QrCode, QrCodeEcc};
use svg::Document;
use svg::node::element::{Path, Rectangle};

/// Scanners need this many light modules around the code.
const MARGIN: i32 = 4;
const PIXELS_PER_MODULE: i32 = 4;

/// Draws the text as a QR code. Returns `None` if the text is too long for one.
pub fn svg(text: &str) -> Option<String> {
    let code = QrCode::encode_text(text, QrCodeEcc::Medium).ok()?;
    let size = code.size();
    let side = size + 2 * MARGIN;
    let dark = (0..size * size)
        .map(|at| (at % size, at / size))
        .filter(|(x, y)| code.get_module(*x, *y));
    let squares =
        String::from_iter(dark.map(|(x, y)| format!("M{} {}h1v1h-1z", x + MARGIN, y + MARGIN)));
    let picture = Document::new()
        .set("viewBox", (0, 0, side, side))
        .set("width", side * PIXELS_PER_MODULE)
        .set("shape-rendering", "crispEdges")
        .add(
            Rectangle::new()
                .set("width", side)
                .set("height", side)
                .set("fill", "#fff"),
        )
        .add(Path::new().set("d", squares).set("fill", "#000"));
    Some(picture.to_string())
}
