//! Resumable HTTP downloads, streamed to disk. The server is untrusted: its headers are checked
//! against the data that it sends.

mod public;
pub mod trust;

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nube_types::limits::IMAGE_FILE_BYTES_MAX;
use ureq::config::RedirectAuthHeaders;
use ureq::http::{Response, header};
use ureq::typestate::WithoutBody;
use ureq::unversioned::transport::DefaultConnector;
use ureq::{Agent, Body, RequestBuilder};

use self::public::{Internal, StaysPublic};
use crate::error::{Context, Error, Kind, Result};
use crate::progress::{Meter, Progress};
use crate::{cache, digest};

const ATTEMPTS: u32 = 5;
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Total time for a manifest or token, because a server could trickle bytes.
const TEXT_TIME_MAX: Duration = Duration::from_secs(60);
const CHUNK: usize = 256 * 1024;
/// Minimum data per [`SILENCE_MAX`]: 2 KiB/s. At that rate, 1 GiB takes almost a week.
const PACE_BYTES: u64 = 60 << 10;
/// The default timeouts.
pub const PATIENCE: Patience = Patience {
    silence_max: SILENCE_MAX,
    pause: Duration::from_secs(1),
};
/// File extensions of a cached download and of its validator (ETag or Last-Modified).
pub const SUFFIXES: [&str; 2] = ["download", "tag"];

#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// The connection is dropped after this long without data.
    pub silence_max: Duration,
    /// Delay before a retry.
    pub pause: Duration,
}

/// A downloaded file, or a directory with the files of one image. A file is deleted on drop unless
/// `keep` is called; a directory stays unless `forget` is called.
#[derive(Debug)]
pub struct Download {
    path: PathBuf,
    kept: bool,
    /// Keeps other imports out of the directory.
    _lock: Option<File>,
}

impl Download {
    pub fn locked(path: PathBuf, lock: File) -> Self {
        Self {
            path,
            kept: true,
            _lock: Some(lock),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps it for another attempt. The cache removes it after a day.
    pub fn keep(mut self) {
        self.kept = true;
    }

    pub fn forget(mut self) {
        self.kept = false;
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        // If removal fails, the next import of that URL reuses it.
        if self.path.is_dir() {
            let _ = fs::remove_dir_all(&self.path);
            return;
        }
        let _ = fs::remove_file(tag_of(&self.path));
        let _ = fs::remove_file(&self.path);
    }
}

/// The file that stores the download's validator.
fn tag_of(path: &Path) -> PathBuf {
    path.with_extension(SUFFIXES[1])
}

/// The cache file name for a source.
pub fn name(source: &str) -> String {
    digest::sha256(source.as_bytes())[..32].to_owned()
}

/// Fetches all of `url`.
pub fn fetch(url: &str, progress: &dyn Progress) -> Result<Download> {
    let path = cache::directory()?
        .join(name(url))
        .with_extension(SUFFIXES[0]);
    let agent = agent(url[..5].eq_ignore_ascii_case("https"), None, PATIENCE)?;
    let wanted = Wanted {
        name: &format!("`{url}`"),
        label: "download",
        bytes_max: IMAGE_FILE_BYTES_MAX,
        patience: PATIENCE,
        ask: &|rest| Ok(rest.ask(agent.get(url)).call()?),
    };
    let mut download = Download {
        path,
        kept: false,
        _lock: None,
    };
    if let Err(error) = receive(&wanted, &download.path, progress) {
        // A partial download is worth keeping only after a connection failure.
        download.kept = error.kind == Kind::Unavailable;
        return Err(error);
    }
    Ok(download)
}

/// A file on a server.
pub struct Wanted<'a> {
    /// Shown in errors.
    pub name: &'a str,
    /// Shown next to the progress meter.
    pub label: &'a str,
    pub bytes_max: u64,
    pub patience: Patience,
    pub ask: &'a dyn Fn(&Rest) -> Result<Response<Body>, Broken>,
}

/// What is missing of a file.
pub struct Rest {
    start: u64,
    version: String,
}

impl Rest {
    /// Requests only the missing range, provided that the file has not changed.
    pub fn ask(&self, request: RequestBuilder<WithoutBody>) -> RequestBuilder<WithoutBody> {
        match self.start {
            0 => request,
            start => request
                .header(header::RANGE, format!("bytes={start}-"))
                .header(header::IF_RANGE, &self.version),
        }
    }
}

impl Rest {
    /// Whether the response holds exactly this range of the same version.
    fn is_in<T>(&self, answer: &Response<T>) -> bool {
        let Some((Some(start), total)) = content_range(answer) else {
            return false;
        };
        let fits = |total| content_length(answer).is_none_or(|rest| start + rest == total);
        let version = version_of(answer);
        let is_same = version.is_empty() || version == self.version;
        start > 0 && start == self.start && total.is_none_or(fits) && is_same
    }
}

/// Downloads a file to `path`, resuming after connection failures.
pub fn receive(wanted: &Wanted<'_>, path: &Path, progress: &dyn Progress) -> Result<()> {
    let attempt = || part(wanted, path, progress);
    patiently(wanted.patience, wanted.name, progress, attempt)
}

/// Tries again when the connection breaks.
pub fn patiently<T>(
    patience: Patience,
    name: &str,
    progress: &dyn Progress,
    mut attempt: impl FnMut() -> Result<T, Broken>,
) -> Result<T> {
    let mut last = String::new();
    for number in 0..ATTEMPTS {
        if number > 0 {
            progress.print("the connection broke; retrying");
            std::thread::sleep(patience.pause);
        }
        match attempt() {
            Ok(done) => return Ok(done),
            Err(Broken::Refused(error)) => return Err(error),
            Err(Broken::Connection(cause)) => last = cause,
        }
    }
    let error = Error::new(Kind::Unavailable, format!("cannot download {name}: {last}"));
    Err(error.hint("run the same command again to resume"))
}

/// `registry` is a host whose own CA certificates are trusted as well.
pub fn agent(https_only: bool, registry: Option<&str>, patience: Patience) -> Result<Agent> {
    let silence_max = Some(patience.silence_max);
    let config = Agent::config_builder()
        .tls_config(trust::config(registry)?)
        // A redirect must not lead out of TLS.
        .https_only(https_only)
        .http_status_as_error(false)
        .max_redirects(5)
        // Registries redirect to other hosts for layers, which must not receive the login.
        .redirect_auth_headers(RedirectAuthHeaders::SameHost)
        .timeout_connect(silence_max)
        .timeout_recv_response(silence_max)
        .timeout_per_read(silence_max)
        .build();
    Ok(Agent::with_parts(
        config,
        DefaultConnector::default(),
        StaysPublic::default(),
    ))
}

pub enum Broken {
    /// Another attempt may help.
    Connection(String),
    Refused(Error),
}

impl From<Error> for Broken {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<ureq::Error> for Broken {
    fn from(error: ureq::Error) -> Self {
        use ureq::Error::{BadUri, Http, RequireHttpsOnly, TooManyRedirects};
        if let Some(refusal) = trust::refusal(&error) {
            return Self::Refused(refusal);
        }
        match error {
            BadUri(_) | Http(_) | RequireHttpsOnly(_) | TooManyRedirects => {
                Self::Refused(Error::failed(error))
            }
            // A retry would get the same redirect.
            ureq::Error::Other(cause) if cause.is::<Internal>() => {
                let hint = "if that is intended, pass the final URL directly";
                Self::Refused(Error::failed(cause).hint(hint))
            }
            ureq::Error::Timeout(_) => Self::Connection("the server is silent".to_owned()),
            error => Self::Connection(error.to_string()),
        }
    }
}

/// Maps an HTTP error status to a retryable or a final error.
pub fn refusal(name: impl std::fmt::Display, status: u16) -> Broken {
    match status {
        408 | 429 | 500..=599 => Broken::Connection(format!("the server answers {status}")),
        _ => Error::failed(format!("{name}: the server answers {status}")).into(),
    }
}

/// Fetches what is missing of the file.
fn part(wanted: &Wanted<'_>, path: &Path, progress: &dyn Progress) -> Result<(), Broken> {
    let version = fs::read_to_string(tag_of(path)).unwrap_or_default();
    let downloaded_bytes = match version.is_empty() {
        // Without a validator, resuming could mix two versions of the file.
        true => 0,
        false => fs::metadata(path).map_or(0, |file| file.len()),
    };
    let rest = Rest {
        start: downloaded_bytes,
        version,
    };
    let answer = (wanted.ask)(&rest)?;
    let (start, total) = match answer.status().as_u16() {
        200 => (0, content_length(&answer)),
        206 if rest.is_in(&answer) => (
            downloaded_bytes,
            content_length(&answer).map(|rest| downloaded_bytes + rest),
        ),
        // The range starts at the end of the file, so the download is complete.
        416 if downloaded_bytes > 0
            && content_range(&answer) == Some((None, Some(downloaded_bytes))) =>
        {
            return Ok(());
        }
        206 | 416 => {
            // Without its tag the next attempt asks for all of it.
            let _ = fs::remove_file(tag_of(path));
            let text = "the server answers with another part than was asked for";
            return Err(Broken::Connection(text.to_owned()));
        }
        status => return Err(refusal(wanted.name, status)),
    };
    if total.is_some_and(|total| total > wanted.bytes_max) {
        return Err(too_long(wanted).into());
    }
    cache::check_space(path, total.unwrap_or(0).saturating_sub(start))?;
    let mut options = OpenOptions::new();
    let mut file = options
        .create(true)
        .write(true)
        .truncate(false)
        .open(path)
        .context(path.display())?;
    file.set_len(start).context(path.display())?;
    file.seek(SeekFrom::Start(start)).context(path.display())?;
    fs::write(tag_of(path), version_of(&answer)).context(path.display())?;
    let meter = progress.meter(wanted.label, total.unwrap_or_default());
    let came = copy(answer, (file, path), start, wanted, &*meter);
    match (came?, total) {
        (came, Some(total)) if came < total => Err(Broken::Connection(format!(
            "received {came} of {total} bytes"
        ))),
        _ => Ok(()),
    }
}

fn too_long(wanted: &Wanted<'_>) -> Error {
    let Wanted {
        name, bytes_max, ..
    } = wanted;
    Error::failed(format!("{name}: received more than {bytes_max} bytes"))
}

/// The start offset of the response's range, if any, and the total file size.
fn content_range<T>(answer: &Response<T>) -> Option<(Option<u64>, Option<u64>)> {
    let range = answer.headers().get(header::CONTENT_RANGE)?.to_str().ok()?;
    let (part, total) = range.strip_prefix("bytes ")?.split_once('/')?;
    let start = part.split_once('-').map(|(start, _)| start.parse());
    Some((start.transpose().ok()?, total.parse().ok()))
}

fn content_length<T>(answer: &Response<T>) -> Option<u64> {
    let length = answer.headers().get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// A strong ETag, or else Last-Modified. `If-Range` does not allow weak ETags.
fn version_of<T>(answer: &Response<T>) -> String {
    let text = |name| {
        let value = answer.headers().get(name)?.to_str().ok()?;
        (!value.starts_with("W/")).then(|| value.to_owned())
    };
    let version = text(header::ETAG).or_else(|| text(header::LAST_MODIFIED));
    version.unwrap_or_default()
}

/// Distinguishes a stalled server from a slow one.
struct Pace {
    until: Instant,
    bytes: u64,
}

impl Pace {
    fn new(now: Instant) -> Self {
        let until = now + SILENCE_MAX;
        let bytes = 0;
        Self { until, bytes }
    }

    /// Counts `bytes`, and returns whether the minimum rate is met.
    fn is_kept(&mut self, now: Instant, bytes: u64) -> bool {
        self.bytes += bytes;
        if self.bytes >= PACE_BYTES {
            *self = Self::new(now);
        }
        now < self.until
    }
}

/// Writes the body to the file, and fails if the server stalls.
fn copy(
    answer: Response<Body>,
    (mut file, path): (File, &Path),
    start: u64,
    wanted: &Wanted<'_>,
    meter: &dyn Meter,
) -> Result<u64, Broken> {
    let mut at = start;
    let mut body = answer.into_body().into_reader();
    let mut chunk = vec![0; CHUNK];
    let mut pace = Pace::new(Instant::now());
    loop {
        let count = body.read(&mut chunk);
        let count = count.map_err(ureq::Error::from)?;
        if count == 0 {
            return Ok(at);
        }
        if !pace.is_kept(Instant::now(), count as u64) {
            let silence = SILENCE_MAX.as_secs();
            let text = format!("the server sends next to nothing for {silence} s");
            return Err(Broken::Connection(text));
        }
        // The server may not have sent a Content-Length.
        cache::check_space(path, 0)?;
        at += count as u64;
        if at > wanted.bytes_max {
            return Err(too_long(wanted).into());
        }
        file.write_all(&chunk[..count])
            .context("write the download")?;
        meter.set(at);
    }
}

/// Reads a short response into memory.
pub fn text(answer: &mut Response<Body>, bytes_max: u64) -> Result<Vec<u8>, Broken> {
    let deadline = Instant::now() + TEXT_TIME_MAX;
    let mut body = answer.body_mut().as_reader().take(bytes_max + 1);
    let mut text = Vec::new();
    let mut chunk = vec![0; 16 << 10];
    loop {
        let count = body.read(&mut chunk);
        let count = count.map_err(ureq::Error::from)?;
        text.extend_from_slice(&chunk[..count]);
        if text.len() as u64 > bytes_max {
            let error = Error::failed(format!(
                "the server's answer has more than {bytes_max} bytes"
            ));
            return Err(error.into());
        }
        match count {
            0 => return Ok(text),
            _ if Instant::now() > deadline => {
                return Err(Broken::Connection("the server is too slow".to_owned()));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_trickle_counts_as_a_stall() {
        let begun = Instant::now();
        let late = begun + SILENCE_MAX - Duration::from_secs(1);
        let mut pace = Pace::new(begun);
        assert!(pace.is_kept(late, 1));
        assert!(!pace.is_kept(begun + SILENCE_MAX, 1));
        let mut pace = Pace::new(begun);
        assert!(pace.is_kept(late, PACE_BYTES));
        assert!(pace.is_kept(begun + SILENCE_MAX, 1));
    }
}
