//! Shows progress on standard error: a spinner on a terminal, otherwise one line per
//! finished stage. Each line starts with the seconds since the start.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use nube_present::text::{amount_mib, escape};

/// Without a terminal, a long step prints a line this often.
const LINE_SECONDS: u64 = 10;

/// Progress display for one or more concurrent operations.
#[derive(Debug, Clone)]
pub struct Progress {
    screen: Option<MultiProgress>,
    started: Instant,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            screen: std::io::stderr().is_terminal().then(MultiProgress::new),
            started: Instant::now(),
        }
    }

    /// Adds an operation whose stages are shown.
    pub fn track(&self, subject: &str) -> Track<'_> {
        let bar = self.screen.as_ref().map(|screen| {
            let bar = screen.add(ProgressBar::new_spinner());
            if let Ok(style) = ProgressStyle::with_template("{elapsed:>7} {spinner} {msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Track {
            progress: self,
            bar,
            subject: escape(subject),
        }
    }

    /// Shows a step over `total` bytes (0 if unknown) until the meter is dropped.
    pub fn bytes(&self, what: &str, total: u64) -> Meter {
        let bar = self.screen.as_ref().map(|screen| {
            let bar = screen.add(ProgressBar::new(total));
            let template = match total {
                0 => "{msg:24} {spinner} {bytes} {bytes_per_sec}",
                _ => "{msg:24} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}",
            };
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style);
            }
            bar.with_message(escape(what))
        });
        Meter {
            progress: self.clone(),
            bar,
            what: what.to_owned(),
            total,
            line_at_s: AtomicU64::new(self.started.elapsed().as_secs() + LINE_SECONDS),
        }
    }

    /// Prints a line above all spinners.
    pub fn print(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        let line = format!("{seconds:6.1} s  {}", escape(text));
        match &self.screen {
            // A terminal error must not fail the operation.
            Some(screen) => drop(screen.println(line)),
            None => eprintln!("{line}"),
        }
    }
}

impl nube_image::Progress for Progress {
    fn print(&self, text: &str) {
        self.print(text);
    }

    fn meter(&self, what: &str, total: u64) -> Box<dyn nube_image::Meter + '_> {
        Box::new(self.bytes(what, total))
    }
}

#[derive(Debug)]
pub struct Meter {
    progress: Progress,
    bar: Option<ProgressBar>,
    what: String,
    total: u64,
    /// When the next line is due, in seconds since the start.
    line_at_s: AtomicU64,
}

impl nube_image::Meter for Meter {
    fn set(&self, bytes: u64) {
        if let Some(bar) = &self.bar {
            return bar.set_position(bytes);
        }
        let now_s = self.progress.started.elapsed().as_secs();
        if now_s >= self.line_at_s.load(Ordering::Relaxed) {
            self.line_at_s
                .store(now_s + LINE_SECONDS, Ordering::Relaxed);
            let mut line = format!("{}: {}", self.what, amount_mib(bytes >> 20));
            if self.total > 0 {
                line = format!("{line} of {}", amount_mib(self.total >> 20));
            }
            self.progress.print(&line);
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

#[derive(Debug)]
pub struct Track<'a> {
    progress: &'a Progress,
    bar: Option<ProgressBar>,
    subject: String,
}

impl Track<'_> {
    /// Shows the current step. Only visible on a terminal.
    pub fn doing(&self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.set_message(format!("{}: {}", self.subject, escape(text)));
        }
    }

    /// Reports a finished stage.
    pub fn done(&self, text: &str) {
        self.progress.print(&format!("{}: {text}", self.subject));
    }
}

impl Drop for Track<'_> {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Prints a warning to standard error.
pub fn warn(text: &str) {
    eprintln!("warning: {}", escape(text));
}
