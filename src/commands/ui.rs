//! The command `xebec ui`, which serves the web UI on the loopback address.
//!
//! It starts no browser, because every user of the machine could read the link in that process's arguments.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin::cluster::Connection;
use admin::status;
use anyhow::{Context, Result};
use machine::process::StopSignals;
use tokio::net::TcpListener;
use ui::Sources;

use crate::cli::ui::UiArgs;

/// The interval at which masters and certificates are polled, because they cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(args: UiArgs) -> Result<()> {
    let cluster = args.scope.cluster.access();
    let mut connection = Connection::open(&cluster).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener =
        listener.with_context(|| format!("cannot listen on 127.0.0.1:{}: choose another --port", args.port))?;
    let port = listener.local_addr()?.port();
    let sources = Sources::new(connection.client.clone(), args.scope.namespace).await;
    let is_first = AtomicBool::new(true);
    let on_token = move |token: &str| {
        let link = format!("http://127.0.0.1:{port}/#token={token}");
        if is_first.swap(false, Ordering::Relaxed) {
            announce(&link, port);
        } else {
            // Whoever read the first link may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "The link was used. For another browser: {link}");
        }
    };
    let poll = async {
        loop {
            sources.set("masters", status::rows(&cluster, &connection, sources.namespace()).await);
            tokio::time::sleep(POLL_INTERVAL).await;
            if connection.refresh().await {
                sources.switch_to(connection.client.clone());
            }
        }
    };
    let mut signals = StopSignals::install()?;
    tokio::select! {
        served = ui::serve(listener, &sources, Box::new(on_token)) => Ok(served?),
        () = poll => Ok(()),
        () = signals.received() => Ok(()),
    }
}

fn announce(link: &str, port: u16) {
    println!("{link}");
    eprintln!("Open this link in a browser. It works once. Ctrl-C stops the page.");
    eprintln!("From another machine, first run there: ssh -N -L {port}:127.0.0.1:{port} THIS-MACHINE");
}
