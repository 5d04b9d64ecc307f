//! Fault injection for the test CSI driver. To make the next call of a CSI method fail, hang or crash, a test creates a file with that
//! call's name in the folder `faults`.

use std::io::Write;
use std::path::{Path, PathBuf};

use tonic::{Response, Status};

/// The keywords of a fault file, each with the moment and the kind of its fault.
const FAULTS: [(&str, Moment, Fault); 6] = [
    ("fail", Moment::Before, Fault::Fail),
    ("fail-late", Moment::After, Fault::Fail),
    ("hang", Moment::Before, Fault::Hang),
    ("hang-late", Moment::After, Fault::Hang),
    ("crash", Moment::Before, Fault::Crash),
    ("crash-late", Moment::After, Fault::Crash),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// The fault is injected before the CSI call has done any work.
    Before,
    /// The fault strikes after the call has done all its work, so the caller never learns of the result.
    After,
}

#[derive(Clone, Copy)]
enum Fault {
    Fail,
    /// The CSI call never returns.
    Hang,
    Crash,
}

/// Injects the faults that a test requests through files in the folder `faults`.
pub struct Faults {
    folder: PathBuf,
    journal: PathBuf,
}

impl Faults {
    pub fn new(data: &Path) -> std::io::Result<Self> {
        let folder = data.join("faults");
        std::fs::create_dir_all(&folder)?;
        let journal = data.join("journal");
        Ok(Self { folder, journal })
    }

    /// Runs the `work` of the CSI call `call`, and injects the fault that the test has requested for that call, if any. The call's outcome
    /// and the fault are written to the driver's journal file.
    pub async fn around<T>(
        &self,
        call: &str,
        subject: &str,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<Response<T>, Status> {
        let fault = self.take(call);
        self.strike(call, subject, fault, Moment::Before).await?;
        let response = work.await;
        let outcome = response.as_ref().err().map_or("ok", Status::message);
        self.note(call, subject, outcome);
        self.strike(call, subject, fault, Moment::After).await?;
        response.map(Response::new)
    }

    /// Removes and returns the fault that is requested for `call`, so that it strikes only once.
    fn take(&self, call: &str) -> Option<(Moment, Fault)> {
        let file = self.folder.join(call);
        let word = std::fs::read_to_string(&file).ok()?;
        std::fs::remove_file(&file).ok()?;
        let known = FAULTS.iter().find(|(name, ..)| *name == word.trim());
        known.map(|(_, moment, fault)| (*moment, *fault))
    }

    async fn strike(
        &self,
        call: &str,
        subject: &str,
        fault: Option<(Moment, Fault)>,
        now: Moment,
    ) -> Result<(), Status> {
        match fault.filter(|(moment, _)| *moment == now) {
            None => Ok(()),
            Some((_, Fault::Fail)) => {
                self.note(call, subject, "told to fail");
                Err(Status::internal("told to fail"))
            }
            Some((_, Fault::Hang)) => {
                self.note(call, subject, "told to hang");
                std::future::pending().await
            }
            Some((_, Fault::Crash)) => {
                self.note(call, subject, "told to crash");
                std::process::abort()
            }
        }
    }

    fn note(&self, call: &str, subject: &str, outcome: &str) {
        let file = std::fs::File::options().create(true).append(true).open(&self.journal);
        let line = format!("{call} {subject}: {outcome}\n");
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            eprintln!("{line}not in the journal: {error}");
        }
    }
}
