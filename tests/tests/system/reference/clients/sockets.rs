//! Clients of the Services in `manifests/echo.yaml`, whose pods respond with the name of their node.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};

use anyhow::{Result, ensure};
use tests::contains;

use super::{RESPONSE_TIMEOUT, Request, Response};

const ECHO_PORT: u16 = 30007;
const STICKY_PORT: u16 = 30008;
const LOOKUP_PORT: u16 = 30053;
/// The maximum number of datagrams that one test request sends before it fails. There are several because a datagram may be lost.
const DATAGRAMS: u32 = 3;

fn connect(address: Ipv4Addr, port: u16) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn ask(stream: &mut BufReader<TcpStream>) -> Result<Response> {
    stream.get_mut().write_all(b"\n")?;
    let mut line = String::new();
    ensure!(stream.read_line(&mut line)? > 0, "the server has closed");
    Ok(Response::ServedOn(line.trim().to_owned()))
}

/// Returns a function that sends one request to the echo server at `address` on each call. All calls use one long-lived connection, which
/// is reopened only after a failure.
pub fn connection(address: Ipv4Addr) -> Request {
    let mut open = None;
    Box::new(move || {
        let mut stream = (open.take()).map_or_else(|| connect(address, ECHO_PORT), Ok)?;
        let response = ask(&mut stream)?;
        open = Some(stream);
        Ok(response)
    })
}

/// Returns a closure that sends a request to the Service with session affinity at `address`. Each call opens a new connection.
pub fn session(address: Ipv4Addr) -> Request {
    Box::new(move || ask(&mut connect(address, STICKY_PORT)?))
}

/// Returns a test client's request function, which sends a UDP datagram to the echo server at `address` and waits for the reply. All calls
/// use the same source port, so that they belong to one flow.
pub fn flow(address: Ipv4Addr) -> Result<Request> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((address, ECHO_PORT))?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT / DATAGRAMS))?;
    let mut number = 0_u64;
    let mut exchange = move || -> Result<Response> {
        number += 1;
        socket.send(format!("{number}\n").as_bytes())?;
        // A late response to an earlier datagram says nothing about this one.
        loop {
            let mut buffer = [0; 100];
            let length = socket.recv(&mut buffer)?;
            if let Some(node) = responder(&String::from_utf8_lossy(&buffer[..length]), number) {
                return Ok(Response::ServedOn(node.to_owned()));
            }
        }
    };
    Ok(Box::new(move || (1..DATAGRAMS).fold(exchange(), |result, _| result.or_else(|_| exchange()))))
}

/// Returns the node that responds to the request `number` in `datagram`. socat puts responses that are ready together into one datagram.
fn responder(datagram: &str, number: u64) -> Option<&str> {
    datagram.lines().find_map(|line| line.strip_suffix(&format!(" {number}")))
}

/// Returns a test client's request function, which makes the pod at `address` look up the Service `kubernetes` in DNS.
pub fn lookups(address: Ipv4Addr) -> Request {
    Box::new(move || {
        let mut output = String::new();
        connect(address, LOOKUP_PORT)?.read_to_string(&mut output)?;
        contains(&output, "Address: 10.43.0.1\n")?;
        Ok(Response::Served)
    })
}

#[test]
fn udp_response_is_found_among_several_in_one_datagram() {
    let responders = [6, 576, 577, 578].map(|number| responder("worker 576\nworker 577\n", number));
    assert_eq!(responders, [None, Some("worker"), Some("worker"), None]);
}
