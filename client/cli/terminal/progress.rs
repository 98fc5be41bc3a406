//! Progress bars and final summaries of long-running commands.

use std::time::Duration;

use indicatif::{HumanCount, HumanDuration, ProgressBar, ProgressStyle};
use serde_json::json;

use super::output;

/// A progress bar on the standard error. It is hidden if that is not a terminal.
#[derive(Debug, Clone)]
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// Counts rows whose number is not known beforehand.
    pub fn rows() -> Progress {
        Progress::new(ProgressBar::new_spinner(), "{spinner} {human_pos} rows, {per_sec}, {elapsed}")
    }

    /// Counts the bytes of a file.
    pub fn of_file(bytes: u64) -> Progress {
        Progress::new(ProgressBar::new(bytes), "{wide_bar} {percent}% of {binary_total_bytes}, {msg}, {eta} left")
    }

    /// Counts the bytes of a transfer, whose total may be unknown.
    pub fn bytes(total: Option<u64>) -> Progress {
        let bar = "{wide_bar} {binary_bytes}/{binary_total_bytes}, {binary_bytes_per_sec}, {eta} left";
        match total {
            Some(total) => Progress::new(ProgressBar::new(total), bar),
            None => Progress::new(ProgressBar::new_spinner(), "{spinner} {binary_bytes}, {binary_bytes_per_sec}"),
        }
    }

    /// Sets the number of bytes transferred so far.
    pub fn bytes_done(&self, bytes: u64) {
        self.bar.set_position(bytes);
    }

    /// Counts the tokens of a table that a scan has passed.
    #[cfg(feature = "migrate")]
    pub fn tokens(table: &str, tokens: u64) -> Progress {
        let bar = ProgressBar::new(tokens).with_prefix(output::escaped(table).into_owned());
        Progress::new(bar, "{prefix} {wide_bar} {percent}%, {msg}, {eta} left")
    }

    /// Counts vnodes.
    pub fn vnodes() -> Progress {
        Progress::new(ProgressBar::new(0), "{wide_bar} {pos}/{len} vnodes, {eta} left")
    }

    /// Counts the vnodes of a ring change, above a message.
    pub fn changing_vnodes() -> Progress {
        Progress::new(ProgressBar::new(0), "{wide_bar} {pos}/{len} vnodes, {elapsed}\n{msg}")
    }

    /// Shows a line of text with the bar.
    pub fn set_message(&self, text: &str) {
        self.bar.set_message(output::escaped(text).into_owned());
    }

    /// Counts steps of work.
    pub fn steps() -> Progress {
        Progress::new(ProgressBar::new(0), "{wide_bar} {pos}/{len} steps, {eta} left")
    }

    /// Counts the work of one stage after another. The message names the stage.
    pub fn stages() -> Progress {
        Progress::new(ProgressBar::new(1), "{msg:24} {wide_bar} {percent}%, {elapsed}")
    }

    /// Counts objects of a bucket.
    #[cfg(feature = "backup")]
    pub fn objects() -> Progress {
        Progress::new(ProgressBar::new(0), "{wide_bar} {pos}/{len} objects, {eta} left")
    }

    /// Sets the number of finished objects, and their total.
    #[cfg(feature = "backup")]
    pub fn objects_done(&self, done: u64, all: u64) {
        self.bar.set_length(all);
        self.bar.set_position(done);
    }

    fn new(bar: ProgressBar, template: &str) -> Progress {
        // The templates are constants. An invalid one would only leave the default style.
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress { bar }
    }

    /// Adds to the number of finished rows.
    pub fn rows_done(&self, rows: u64) {
        self.bar.inc(rows);
    }

    /// Sets the bytes of the file that have been read, and the number of finished rows.
    pub fn at(&self, bytes: u64, rows: u64) {
        self.bar.set_position(bytes);
        let per_second = rate(rows, self.bar.elapsed());
        self.bar.set_message(format!("{} rows, {}/s", HumanCount(rows), HumanCount(per_second)));
    }

    /// Sets the number of finished vnodes, and their total.
    pub fn vnodes_done(&self, done: u32, all: u32) {
        self.bar.set_length(u64::from(all));
        self.bar.set_position(u64::from(done));
    }

    /// Sets the number of finished steps, and their total.
    pub fn steps_done(&self, done: u64, all: u64) {
        self.bar.set_length(all);
        self.bar.set_position(done);
    }

    /// Prints results above the bar.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Prints a line above the bar.
    pub fn note(&self, text: &str) {
        self.bar.suspend(|| output::note(text));
    }

    /// Removes the bar.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

/// The totals of a finished command.
#[derive(Debug, Clone, Copy)]
pub struct Summary {
    /// Rows read or written.
    pub rows: u64,
    /// Bytes of text read or written.
    pub bytes: u64,
    /// The total time.
    pub elapsed: Duration,
}

impl Summary {
    /// The summary as a line of text.
    pub fn text(&self) -> String {
        let mut text = format!(
            "{}, {} in {} ({} rows/s)",
            output::count(HumanCount(self.rows), "row"),
            output::bytes(self.bytes),
            if self.elapsed < Duration::from_secs(10) {
                format!("{:.1} s", self.elapsed.as_secs_f64())
            } else {
                HumanDuration(self.elapsed).to_string()
            },
            HumanCount(rate(self.rows, self.elapsed)),
        );

        if let Some(peak) = peak_memory_bytes() {
            text += &format!(", peak memory {}", output::bytes(peak));
        }
        text
    }

    /// The summary as a JSON object.
    pub fn json(&self) -> serde_json::Value {
        json!({
            "rows": self.rows,
            "bytes": self.bytes,
            "elapsed_ms": self.elapsed.as_millis() as u64,
            "rows_per_s": rate(self.rows, self.elapsed),
            "peak_memory_bytes": peak_memory_bytes(),
        })
    }
}

fn rate(rows: u64, elapsed: Duration) -> u64 {
    (rows as f64 / elapsed.as_secs_f64().max(0.001)) as u64
}

/// The peak resident memory of this process so far, in bytes; `None` except on Linux.
pub fn peak_memory_bytes() -> Option<u64> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1_024)
}
