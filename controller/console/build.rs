//! Downloads the packages of `npm.txt`, and unpacks them for `src/assets.rs`. It starts the
//! system's programs, because an HTTP client as a build dependency would compile TLS twice.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const REGISTRY: &str = "https://registry.npmjs.org";
/// Names a directory with the tarballs, for a build without a network.
const OFFLINE: &str = "NUBE_NPM_DIR";
/// A minimal Debian has no curl, but it has this.
const APT_HELPER: &str = "/usr/lib/apt/apt-helper";

fn main() -> ExitCode {
    // The checksums fix the result, so no variable is a reason to run again.
    println!("cargo::rerun-if-changed=npm.txt");
    match unpack_all() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn unpack_all() -> Result<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let list = fs::read_to_string("npm.txt")?;
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let [name, version, sha512] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("npm.txt: `{line}` is not NAME VERSION SHA512").into());
        };
        let unscoped_name = name.rsplit('/').next().unwrap_or(name);
        let tarball = obtain(
            &out,
            name,
            &format!("{unscoped_name}-{version}.tgz"),
            sha512,
        )?;
        let directory = out.join(unscoped_name);
        fs::create_dir_all(&directory)?;
        let mut tar = Command::new("tar");
        tar.args(["--strip-components=1", "--no-same-owner", "-xzf"]);
        succeeded(tar.arg(tarball).arg("-C").arg(directory).output()?)?;
    }
    let rows = modules(&out, Path::new("novnc"))?;
    Ok(fs::write(out.join("novnc.rs"), format!("&[{rows}]"))?)
}

/// Returns a row of the asset table for each script below this path.
fn modules(out: &Path, name: &Path) -> Result<String> {
    let path = out.join(name);
    let mut rows = Vec::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            rows.push(modules(out, &name.join(entry?.file_name()))?);
        }
    } else if name.extension().is_some_and(|extension| extension == "js") {
        rows.push(format!("({name:?}, SCRIPT, &[package!({name:?})]),\n"));
    }
    rows.sort();
    Ok(rows.concat())
}

/// Returns the path of a tarball that has the checksum.
fn obtain(out: &Path, name: &str, file: &str, sha512: &str) -> Result<PathBuf> {
    let registry = env::var("npm_config_registry").or_else(|_| env::var("NPM_CONFIG_REGISTRY"));
    let registry = registry.as_deref().unwrap_or(REGISTRY);
    let url = format!("{}/{name}/-/{file}", registry.trim_end_matches('/'));
    if let Some(directory) = env::var_os(OFFLINE) {
        let given = Path::new(&directory).join(file);
        verify(&given, sha512)
            .map_err(|error| format!("{OFFLINE}: {error}\nnext: put {url} there"))?;
        return Ok(given);
    }
    // The cache is TARGET/npm. OUT_DIR is TARGET/PROFILE/build/PACKAGE/out, four levels down.
    let cache = out.ancestors().nth(4).unwrap_or(out).join("npm");
    let cached = cache.join(file);
    let partial = out.join(file);
    if verify(&cached, sha512).is_err() {
        let fetched = download(&url, &partial).and_then(|()| verify(&partial, sha512));
        fetched.map_err(|error| {
            format!(
                "the web console needs {url}: {error}\nnext: set https_proxy or \
                 npm_config_registry, or set {OFFLINE} to the absolute path of a directory with \
                 that file"
            )
        })?;
        fs::create_dir_all(cache)?;
        fs::rename(partial, &cached)?;
    }
    Ok(cached)
}

fn download(url: &str, to: &Path) -> Result<()> {
    // apt-helper would resume an earlier download.
    fs::write(to, "")?;
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location"]);
    curl.args(["--retry", "3", "--max-time", "120", url, "--output"]);
    let output = match curl.arg(to).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut apt = Command::new(APT_HELPER);
            let output = apt.args(["download-file", url]).arg(to).output();
            output.or(Err("curl is not installed"))?
        }
        output => output?,
    };
    succeeded(output).map(drop)
}

fn verify(path: &Path, sha512: &str) -> Result<()> {
    let shown = path.display();
    let file = fs::File::open(path).map_err(|error| format!("{shown}: {error}"))?;
    let sum = succeeded(Command::new("sha512sum").stdin(file).output()?)?;
    match sum.split(' ').next() == Some(sha512) {
        true => Ok(()),
        false => Err(format!("{shown} does not have the SHA-512 of npm.txt").into()),
    }
}

/// Returns the standard output of a program, or its standard error as the error if it failed.
fn succeeded(output: Output) -> Result<String> {
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().into()),
    }
}
