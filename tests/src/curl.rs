//! The HTTP client of the system tests. It runs curl, which can start on any host of a test network.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testbed::{Background, Host, run};

/// The default timeout of a request. It is long enough for a busy machine.
const TIMEOUT_SECONDS: u32 = 60;

/// One HTTP request. It never uses a proxy.
#[must_use]
pub struct Curl {
    command: Command,
    input: String,
}

impl Curl {
    pub fn new(url: impl AsRef<str>) -> Self {
        Self::with(Command::new("curl"), url.as_ref())
    }

    /// A request that is sent from `host`.
    pub fn on(host: &Host, url: impl AsRef<str>) -> Self {
        Self::with(host.command("curl"), url.as_ref())
    }

    fn with(mut command: Command, url: &str) -> Self {
        command.args(["--silent", "--show-error", "--globoff", "--noproxy", "*", url]);
        Self { command, input: String::new() }.timeout_seconds(TIMEOUT_SECONDS)
    }

    /// Adds flags of curl.
    pub fn args(mut self, flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(flags);
        self
    }

    /// Sets the folder of the files that flags name.
    pub fn current_dir(mut self, folder: impl AsRef<Path>) -> Self {
        self.command.current_dir(folder);
        self
    }

    pub fn timeout_seconds(self, seconds: u32) -> Self {
        self.args(["--max-time", &seconds.to_string()])
    }

    pub fn header(self, name: &str, value: &str) -> Self {
        self.args(["--header", &format!("{name}: {value}")])
    }

    pub fn trusting(self, ca: &Path) -> Self {
        self.args([Path::new("--cacert"), ca])
    }

    /// Accepts any certificate of the server.
    pub fn insecure(self) -> Self {
        self.args(["--insecure"])
    }

    pub fn post(mut self, body: impl ToString) -> Self {
        self.input = body.to_string();
        self.args(["--data-binary", "@-"])
    }

    /// Returns the status code and the body of the response.
    pub fn send(mut self) -> Result<(u16, String)> {
        let printed = run(self.command.args(["--write-out", "\n%{http_code}"]), &self.input)?.ok()?;
        let (body, code) = printed.rsplit_once('\n').context("curl has printed no status code")?;
        Ok((code.parse()?, body.to_owned()))
    }

    pub fn code(self) -> Result<u16> {
        Ok(self.send()?.0)
    }

    /// Returns the body of a response with any status.
    pub fn body(self) -> Result<String> {
        Ok(self.send()?.1)
    }

    /// Returns the body of the response, and fails unless its status is 2xx.
    pub fn ok(self) -> Result<String> {
        let (code, body) = self.send()?;
        ensure!((200..300).contains(&code), "status {code}: {body}");
        Ok(body)
    }

    /// Reads a response that does not end.
    pub fn stream(self) -> Result<Background> {
        Background::start(&mut self.timeout_seconds(0).args(["--no-buffer"]).command)
    }
}
