//! `/logs/`: the files below `/var/log`, and lists of its folders. Nothing outside is served, whatever a path or a link says.
//!
//! Upstream: `Run` in `pkg/kubelet/kubelet.go`, which follows every link.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path as FilePath;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse, Redirect, Response};
use rustix::fs::{Dir, FileType, Mode, OFlags, ResolveFlags, openat2};
use tokio::io::AsyncReadExt;
use url::form_urlencoded::{byte_serialize, parse};

use super::{Context, error_response};

const ROOT: &str = "/var/log";
const CHUNK_BYTES: usize = 64 << 10;

enum Found {
    /// A file below `/var/log`, with the length that it had when it was opened. Only that much is sent, so that a growing log does not keep
    /// the response open.
    File(File, u64),
    /// A folder's listing as HTML.
    Folder(String),
}

/// Handles `GET /logs/PATH`.
pub(super) async fn handle(State(context): State<Context>, path: Option<Path<String>>, uri: Uri) -> Response {
    if !context.deps.config.kubelet.enable_system_log_handler {
        let message = "logs endpoint is disabled.\n";
        return error_response(StatusCode::METHOD_NOT_ALLOWED, message);
    }
    if parse(uri.query().unwrap_or_default().as_bytes()).any(|(key, _)| key == "query") {
        let message = "queries of the journal are not supported: name a file below /logs/\n";
        return error_response(StatusCode::BAD_REQUEST, message);
    }
    let path = path.map(|Path(path)| path).unwrap_or_default();
    let found = tokio::task::spawn_blocking(move || find(FilePath::new(ROOT), &path)).await;
    let last = uri.path().rsplit('/').next().unwrap_or_default();
    match found.unwrap_or_else(|error| Err(error.into())) {
        Ok(Found::File(file, length)) => content(file, length),
        Ok(Found::Folder(html)) if last.is_empty() => Html(html).into_response(),
        // The links in its list are relative.
        Ok(Found::Folder(_)) => Redirect::permanent(&format!("./{last}/")).into_response(),
        Err(_) => error_response(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

fn find(root: &FilePath, path: &str) -> io::Result<Found> {
    // The links in `containers` are absolute, and stay below the root.
    let root = root.canonicalize()?;
    let target = root.join(path.trim_start_matches('/')).canonicalize()?;
    let relative = target.strip_prefix(&root).map_err(io::Error::other)?;
    let is_served = |kind: std::fs::FileType| kind.is_file() || kind.is_dir();
    // Opening a device may have effects.
    if !is_served(target.symlink_metadata()?.file_type()) {
        return Err(ErrorKind::Unsupported.into());
    }
    // A pod that writes there may have put a link or a pipe in its place since.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let stay = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let relative = FilePath::new(".").join(relative);
    let opened = openat2(File::open(&root)?, relative, flags, Mode::empty(), stay)?;
    let file = File::from(opened);
    match file.metadata()? {
        metadata if metadata.is_file() => Ok(Found::File(file, metadata.len())),
        _ => Ok(Found::Folder(list(&file)?)),
    }
}

/// Renders a folder's listing in the same format as Go's `http.FileServer`.
fn list(folder: &File) -> io::Result<String> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = std::ffi::OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            names.push((name.to_owned(), entry.file_type() == FileType::Directory));
        }
    }
    names.sort();
    let lines = names.iter().map(|(name, is_folder)| {
        let link = byte_serialize(name.as_bytes()).collect::<String>();
        let text = name.to_string_lossy().replace('&', "&amp;");
        let text = text.replace('<', "&lt;").replace('>', "&gt;");
        let (link, end) = (link.replace('+', "%20"), if *is_folder { "/" } else { "" });
        format!("<a href=\"{link}{end}\">{text}{end}</a>\n")
    });
    let head = "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n";
    Ok(format!("{head}<pre>\n{}</pre>\n", lines.collect::<String>()))
}

fn content(file: File, length: u64) -> Response {
    let file = tokio::fs::File::from_std(file).take(length);
    let chunks = futures::stream::try_unfold(file, |mut file| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        io::Result::Ok((count > 0).then_some((chunk, file)))
    });
    let headers = [(CONTENT_TYPE, "text/plain; charset=utf-8"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Body::from_stream(chunks)).into_response()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn node_logs_endpoint_serves_only_files_and_folders_below_the_log_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let [root, outside] = ["log", "outside"].map(|name| directory.path().join(name));
        std::fs::create_dir_all(root.join("pods/a <b>")).expect("made");
        std::fs::write(root.join("pods/0.log"), "line").expect("written");
        std::fs::write(&outside, "other").expect("written");
        symlink(root.join("pods/0.log"), root.join("inside")).expect("linked");
        symlink(&outside, root.join("absolute")).expect("linked");
        symlink("..", root.join("up")).expect("linked");
        let (pipe, cwd) = (root.join("pipe"), rustix::fs::CWD);
        rustix::fs::mknodat(cwd, pipe, FileType::Fifo, Mode::RUSR, 0).expect("made");
        let ask = |path: &str| match find(&root, path) {
            Ok(Found::File(_, length)) => length.to_string(),
            Ok(Found::Folder(html)) => html,
            Err(_) => "none".into(),
        };
        assert_eq!([ask("pods/0.log"), ask("inside")], ["4", "4"]);
        let links = "<a href=\"0.log\">0.log</a>\n<a href=\"a%20%3Cb%3E/\">a &lt;b&gt;/</a>\n</pre>\n";
        assert!(ask("pods/").ends_with(links), "{}", ask("pods/"));
        assert!(ask("").contains("pods/"));
        let absolute = outside.to_string_lossy();
        for path in ["..", "../outside", "absolute", "up/", "up/outside", "pipe", "x", &absolute] {
            assert_eq!(ask(path), "none", "{path}");
        }
    }
}
