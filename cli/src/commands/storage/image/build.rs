//! `image build`: builds one of Nube's own images in this user's cache directory.

use std::path::PathBuf;

use nube_client::error::{Context, Error, Result};

use crate::output::progress::Progress;

/// Returns the directory of the finished image.
pub async fn run(request: nube_images::Request) -> Result<String> {
    let cache = cache()?;
    let build = move || {
        let progress = Progress::new();
        let track = progress.track("build");
        let step = |step: &str| {
            track.done(step);
            track.doing("working");
        };
        nube_images::build(&request, &cache, None, &step)
    };
    let built = tokio::task::spawn_blocking(build).await.context("build")?;
    let directory = built.map_err(|error| {
        let first = Error::failed(format!("build image: {error}"));
        let causes = error.chain().skip(1).map(ToString::to_string);
        let causes = causes.collect::<Vec<_>>().join("\n");
        causes.lines().fold(first, Error::detail)
    })?;
    let text = directory.into_os_string().into_string();
    text.map_err(|path| Error::usage(format!("`{}` is not UTF-8", path.display())))
}

fn cache() -> Result<PathBuf> {
    let variable = |name| {
        let path = std::env::var_os(name).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let default = || match rustix::process::geteuid().is_root() {
        true => Some(PathBuf::from("/var/cache")),
        false => variable("HOME").map(|home| home.join(".cache")),
    };
    let base = variable("XDG_CACHE_HOME").or_else(default);
    base.map(|base| base.join("nube/images"))
        .ok_or_else(|| Error::usage("neither XDG_CACHE_HOME nor HOME is set: set one of them"))
}
