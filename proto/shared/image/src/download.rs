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
pub const TIMEOUTS: Timeouts = Timeouts {
    silence_max: SILENCE_MAX,
    pause: Duration::from_secs(1),
};
/// File extensions of a cached download and of its validator (ETag or Last-Modified).
pub const SUFFIXES: [&str; 2] = ["download", "tag"];

#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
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

    /// Deletes the file or directory.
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
        let _ = fs::remove_file(validator_path(&self.path));
        let _ = fs::remove_file(&self.path);
    }
}

/// The file that stores the download's validator.
fn validator_path(path: &Path) -> PathBuf {
    path.with_extension(SUFFIXES[1])
}

/// Returns the cache file name for a source: the first half of its SHA-256 digest.
pub fn name(source: &str) -> String {
    digest::sha256(source.as_bytes())[..32].to_owned()
}

/// Fetches all of `url`.
pub fn fetch(url: &str, progress: &dyn Progress) -> Result<Download> {
    let path = cache::directory()?
        .join(name(url))
        .with_extension(SUFFIXES[0]);
    let agent = agent(url[..5].eq_ignore_ascii_case("https"), None, TIMEOUTS)?;
    let wanted = RemoteFile {
        name: &format!("`{url}`"),
        label: "download",
        bytes_max: IMAGE_FILE_BYTES_MAX,
        timeouts: TIMEOUTS,
        send: &|rest| Ok(rest.add_headers(agent.get(url)).call()?),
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
pub struct RemoteFile<'a> {
    /// Shown in errors.
    pub name: &'a str,
    /// Shown next to the progress meter.
    pub label: &'a str,
    pub bytes_max: u64,
    pub timeouts: Timeouts,
    /// Sends the request for the missing range.
    pub send: &'a dyn Fn(&MissingRange) -> Result<Response<Body>, AttemptError>,
}

/// The range of a file that is still to be downloaded.
pub struct MissingRange {
    start: u64,
    /// The validator (ETag or Last-Modified) of the bytes before `start`.
    version: String,
}

impl MissingRange {
    /// Requests only the missing range, provided that the file has not changed.
    pub fn add_headers(&self, request: RequestBuilder<WithoutBody>) -> RequestBuilder<WithoutBody> {
        match self.start {
            0 => request,
            start => request
                .header(header::RANGE, format!("bytes={start}-"))
                .header(header::IF_RANGE, &self.version),
        }
    }
}

impl MissingRange {
    /// Whether the response holds exactly this range of the same version.
    fn is_served_by<T>(&self, response: &Response<T>) -> bool {
        let Some((Some(start), total)) = content_range(response) else {
            return false;
        };
        let fits = |total| content_length(response).is_none_or(|rest| start + rest == total);
        let version = validator(response);
        let is_same = version.is_empty() || version == self.version;
        start > 0 && start == self.start && total.is_none_or(fits) && is_same
    }
}

/// Downloads a file to `path`, resuming after connection failures.
pub fn receive(wanted: &RemoteFile<'_>, path: &Path, progress: &dyn Progress) -> Result<()> {
    let attempt = || download_rest(wanted, path, progress);
    with_retries(wanted.timeouts, wanted.name, progress, attempt)
}

/// Tries again when the connection breaks.
pub fn with_retries<T>(
    timeouts: Timeouts,
    name: &str,
    progress: &dyn Progress,
    mut attempt: impl FnMut() -> Result<T, AttemptError>,
) -> Result<T> {
    let mut last_cause = String::new();
    for number in 0..ATTEMPTS {
        if number > 0 {
            progress.print("the connection broke; retrying");
            std::thread::sleep(timeouts.pause);
        }
        match attempt() {
            Ok(done) => return Ok(done),
            Err(AttemptError::Refused(error)) => return Err(error),
            Err(AttemptError::Connection(cause)) => last_cause = cause,
        }
    }
    let error = Error::new(
        Kind::Unavailable,
        format!("cannot download {name}: {last_cause}"),
    );
    Err(error.hint("run the same command again to resume"))
}

/// Returns an HTTP client. `registry` is a host whose own CA certificates are trusted as well.
pub fn agent(https_only: bool, registry: Option<&str>, timeouts: Timeouts) -> Result<Agent> {
    let silence_max = Some(timeouts.silence_max);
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

/// Why one attempt at a download failed.
pub enum AttemptError {
    /// Another attempt may help.
    Connection(String),
    Refused(Error),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<ureq::Error> for AttemptError {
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
pub fn refusal(name: impl std::fmt::Display, status: u16) -> AttemptError {
    match status {
        408 | 429 | 500..=599 => AttemptError::Connection(format!("the server answers {status}")),
        _ => Error::failed(format!("{name}: the server answers {status}")).into(),
    }
}

/// Makes one attempt to download the rest of the file.
fn download_rest(
    wanted: &RemoteFile<'_>,
    path: &Path,
    progress: &dyn Progress,
) -> Result<(), AttemptError> {
    let version = fs::read_to_string(validator_path(path)).unwrap_or_default();
    let downloaded_bytes = match version.is_empty() {
        // Without a validator, resuming could mix two versions of the file.
        true => 0,
        false => fs::metadata(path).map_or(0, |file| file.len()),
    };
    let rest = MissingRange {
        start: downloaded_bytes,
        version,
    };
    let response = (wanted.send)(&rest)?;
    let (start, total) = match response.status().as_u16() {
        200 => (0, content_length(&response)),
        206 if rest.is_served_by(&response) => (
            downloaded_bytes,
            content_length(&response).map(|rest| downloaded_bytes + rest),
        ),
        // The range starts at the end of the file, so the download is complete.
        416 if downloaded_bytes > 0
            && content_range(&response) == Some((None, Some(downloaded_bytes))) =>
        {
            return Ok(());
        }
        206 | 416 => {
            // Without its tag the next attempt asks for all of it.
            let _ = fs::remove_file(validator_path(path));
            let text = "the server answers with another part than was asked for";
            return Err(AttemptError::Connection(text.to_owned()));
        }
        status => return Err(refusal(wanted.name, status)),
    };
    if total.is_some_and(|total| total > wanted.bytes_max) {
        return Err(too_long(wanted).into());
    }
    // The file keeps its first `start` bytes, and the body is appended to them.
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
    fs::write(validator_path(path), validator(&response)).context(path.display())?;
    let meter = progress.meter(wanted.label, total.unwrap_or_default());
    let received = copy(response, (file, path), start, wanted, &*meter);
    match (received?, total) {
        (received, Some(total)) if received < total => Err(AttemptError::Connection(format!(
            "received {received} of {total} bytes"
        ))),
        _ => Ok(()),
    }
}

fn too_long(wanted: &RemoteFile<'_>) -> Error {
    let RemoteFile {
        name, bytes_max, ..
    } = wanted;
    Error::failed(format!("{name}: received more than {bytes_max} bytes"))
}

/// The start offset of the response's range, if any, and the total file size.
fn content_range<T>(response: &Response<T>) -> Option<(Option<u64>, Option<u64>)> {
    let range = response
        .headers()
        .get(header::CONTENT_RANGE)?
        .to_str()
        .ok()?;
    let (part, total) = range.strip_prefix("bytes ")?.split_once('/')?;
    let start = part.split_once('-').map(|(start, _)| start.parse());
    Some((start.transpose().ok()?, total.parse().ok()))
}

fn content_length<T>(response: &Response<T>) -> Option<u64> {
    let length = response.headers().get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// A strong ETag, or else Last-Modified. `If-Range` does not allow weak ETags.
fn validator<T>(response: &Response<T>) -> String {
    let text = |name| {
        let value = response.headers().get(name)?.to_str().ok()?;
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
    fn record(&mut self, now: Instant, bytes: u64) -> bool {
        self.bytes += bytes;
        if self.bytes >= PACE_BYTES {
            *self = Self::new(now);
        }
        now < self.until
    }
}

/// Writes the body to the file, and returns the file's length. It fails if the server stalls.
fn copy(
    response: Response<Body>,
    (mut file, path): (File, &Path),
    start: u64,
    wanted: &RemoteFile<'_>,
    meter: &dyn Meter,
) -> Result<u64, AttemptError> {
    let mut at = start;
    let mut body = response.into_body().into_reader();
    let mut chunk = vec![0; CHUNK];
    let mut pace = Pace::new(Instant::now());
    loop {
        let count = body.read(&mut chunk);
        let count = count.map_err(ureq::Error::from)?;
        if count == 0 {
            return Ok(at);
        }
        if !pace.record(Instant::now(), count as u64) {
            let silence = SILENCE_MAX.as_secs();
            let text = format!("the server sends next to nothing for {silence} s");
            return Err(AttemptError::Connection(text));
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
pub fn text(response: &mut Response<Body>, bytes_max: u64) -> Result<Vec<u8>, AttemptError> {
    let deadline = Instant::now() + TEXT_TIME_MAX;
    // One more byte than the limit is read, so that an excess is noticed.
    let mut body = response.body_mut().as_reader().take(bytes_max + 1);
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
                return Err(AttemptError::Connection(
                    "the server is too slow".to_owned(),
                ));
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
        assert!(pace.record(late, 1));
        assert!(!pace.record(begun + SILENCE_MAX, 1));
        let mut pace = Pace::new(begun);
        assert!(pace.record(late, PACE_BYTES));
        assert!(pace.record(begun + SILENCE_MAX, 1));
    }
}
