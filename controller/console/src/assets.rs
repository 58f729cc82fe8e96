//! Scripts, styles and the icon, compiled into the program.

use std::io::Write;
use std::sync::{LazyLock, OnceLock};

use axum::extract::Path;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// A file of a package that `build.rs` has unpacked.
macro_rules! package {
    ($path:literal) => {
        include_str!(concat!(env!("OUT_DIR"), "/", $path))
    };
}

/// The SVG markup of a Lucide icon.
macro_rules! icon {
    ($name:literal) => {
        include_str!(concat!(
            env!("OUT_DIR"),
            "/lucide-static/icons/",
            $name,
            ".svg"
        ))
    };
}
pub(crate) use icon;

/// The file of an operating system's logo, from Font Logos.
macro_rules! logo {
    ($name:literal) => {
        (
            $name,
            SVG,
            &[include_str!(concat!(
                env!("OUT_DIR"),
                "/font-logos/vectors/",
                $name
            ))],
        )
    };
}

/// A file's name, its content type, and the parts of its content.
type File = (&'static str, &'static str, &'static [&'static str]);

const NOVNC: &[File] = include!(concat!(env!("OUT_DIR"), "/novnc.rs"));
const COUNT: usize = FILES.len() + NOVNC.len();
const FILES: &[File] = &[
    (
        "console.css",
        STYLE,
        &[
            include_str!("../assets/theme.css"),
            include_str!("../assets/frame.css"),
            include_str!("../assets/parts.css"),
            include_str!("../assets/tables.css"),
            include_str!("../assets/forms.css"),
            include_str!("../assets/marks.css"),
        ],
    ),
    (
        "console.js",
        SCRIPT,
        &[include_str!("../assets/console.js")],
    ),
    (
        "terminal.css",
        STYLE,
        &[
            package!("xterm/css/xterm.css"),
            include_str!("../assets/terminal.css"),
        ],
    ),
    (
        "terminal.js",
        SCRIPT,
        &[include_str!("../assets/terminal.js")],
    ),
    ("link.js", SCRIPT, &[include_str!("../assets/link.js")]),
    ("screen.js", SCRIPT, &[include_str!("../assets/screen.js")]),
    (
        "xterm.js",
        SCRIPT,
        &[
            "/*\n",
            package!("xterm/LICENSE"),
            "*/\n",
            package!("xterm/lib/xterm.js"),
            "\n",
            package!("addon-fit/lib/addon-fit.js"),
        ],
    ),
    ("icon.svg", SVG, &[include_str!("../assets/icon.svg")]),
    logo!("almalinux.svg"),
    logo!("alpine.svg"),
    logo!("archlinux.svg"),
    logo!("centos.svg"),
    logo!("debian.svg"),
    logo!("fedora.svg"),
    logo!("freebsd.svg"),
    logo!("nixos.svg"),
    logo!("opensuse.svg"),
    logo!("rocky-linux.svg"),
    logo!("ubuntu.svg"),
    logo!("tux.svg"),
    ("windows.svg", SVG, &[icon!("grid-2x2")]),
    ("other-system.svg", SVG, &[icon!("disc-3")]),
    (
        "icons-license.txt",
        "text/plain; charset=utf-8",
        &[
            package!("lucide-static/LICENSE"),
            "\nFont Logos:\n\n",
            package!("font-logos/LICENSE"),
        ],
    ),
];

/// The gzip form of each file of `FILES` and then `NOVNC`, computed at its first request.
static COMPRESSED: [OnceLock<Option<Vec<u8>>>; COUNT] = [const { OnceLock::new() }; COUNT];
const VERSION_HEX_DIGITS: usize = 12;

/// A hash of all assets, so that browsers may cache an asset's URL for ever.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for part in FILES.iter().chain(NOVNC).flat_map(|(_, _, parts)| *parts) {
        hasher.update(part.as_bytes());
    }
    hasher
        .finalize()
        .to_hex()
        .chars()
        .take(VERSION_HEX_DIGITS)
        .collect()
});

pub fn url(name: &str) -> String {
    format!("/assets/{name}?v={}", *VERSION)
}

/// Returns the URL of a script that imports others. The version is in the path, because relative
/// imports inherit the directory but not the query.
pub fn module(name: &str) -> String {
    format!("/modules/{}/{name}", *VERSION)
}

pub async fn serve_module(Path((_, name)): Path<(String, String)>, headers: HeaderMap) -> Response {
    serve(Path(name), headers).await
}

fn compress(text: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(text.as_bytes()).ok()?;
    encoder.finish().ok()
}

pub async fn serve(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let asset = FILES
        .iter()
        .chain(NOVNC)
        .zip(&COMPRESSED)
        .find(|((file_name, _, _), _)| *file_name == name);
    let Some(((_, content_type, parts), compressed)) = asset else {
        return crate::route::not_found().await;
    };
    let common = [
        (header::CONTENT_TYPE, *content_type),
        (header::CACHE_CONTROL, "max-age=31536000, immutable"),
        (header::VARY, "accept-encoding"),
    ];
    let accepts_gzip = headers
        .get(header::ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|encodings| encodings.contains("gzip"));
    match compressed.get_or_init(|| compress(&parts.concat())) {
        Some(bytes) if accepts_gzip => (
            common,
            [(header::CONTENT_ENCODING, "gzip")],
            bytes.as_slice(),
        )
            .into_response(),
        _ => (common, parts.concat()).into_response(),
    }
}
