//! A receiver of webhooks on the loopback interface.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result};
use hyper::HeaderMap;
use hyper::header::HeaderName;
use nube_harness::{PATIENCE, eventually};

/// An HTTP server that responds only when the test tells it to.
pub struct Receiver {
    listener: TcpListener,
    pub url: String,
}

pub struct Request {
    stream: TcpStream,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Receiver {
    pub fn new() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let url = format!("http://{}/hook", listener.local_addr()?);
        Ok(Self { listener, url })
    }

    pub fn was_called(&self) -> bool {
        self.listener.accept().is_ok()
    }

    pub fn receive(&self) -> Result<Request> {
        let (stream, _) = eventually("a request", PATIENCE, || Ok(self.listener.accept()?))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines();
        assert_eq!(lines.next().context("no request")??, "POST /hook HTTP/1.1");
        let mut headers = HeaderMap::new();
        for line in lines {
            let line = line?;
            let Some((name, value)) = line.split_once(':') else {
                break;
            };
            headers.insert(name.parse::<HeaderName>()?, value.trim().parse()?);
        }
        let length = headers.get("content-length").context("no length")?;
        let length: usize = length.to_str()?.parse()?;
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        Ok(Request {
            stream: reader.into_inner(),
            headers,
            body,
        })
    }
}

impl Request {
    /// `head` is the status, and any headers after it.
    pub fn respond(&mut self, head: &str) -> Result<()> {
        let response = format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n");
        Ok(self.stream.write_all(response.as_bytes())?)
    }

    /// Whether the sender still waits for the response.
    pub fn is_waiting(&self) -> Result<bool> {
        self.stream.set_nonblocking(true)?;
        let peeked = self.stream.peek(&mut [0]);
        Ok(peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    }
}
