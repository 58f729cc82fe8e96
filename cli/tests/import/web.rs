//! A web server that injects faults and records the requested ranges.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

/// One request: its range, if it had one.
pub type Asked = Arc<Mutex<Vec<Option<String>>>>;

/// How a response violates HTTP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The connection closes after half of the body.
    Half,
    /// Ignores the range and sends the whole file, with a new ETag each time.
    Changing,
    /// Sends the whole file as a partial response, without Content-Range.
    Unplaced,
    /// Content-Range starts at the wrong offset.
    Misplaced,
    /// Responds with 416 although data remains.
    Short,
    /// Content-Length is always one byte too large.
    Long,
    None,
}

/// Serves `file` and returns its URL. With a fault, the first response is cut off and the second
/// one has the fault.
pub fn serve(file: Vec<u8>, fault: Fault) -> (String, Asked) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let asked = Asked::default();
    let seen = Arc::clone(&asked);
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let range = range_of(&stream).expect("a request");
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.push(range.clone());
            drop(seen);
            // The client hangs up on a response whose headers it refuses.
            match answer(stream, range.as_deref(), &file, fault, number) {
                Err(error) if [BrokenPipe, ConnectionReset].contains(&error.kind()) => {}
                sent => sent.expect("a response"),
            }
        }
    });
    (format!("http://{address}/disk.raw"), asked)
}

fn range_of(stream: &TcpStream) -> std::io::Result<Option<String>> {
    let mut range = None;
    for line in BufReader::new(stream).lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(": ")
            && name.eq_ignore_ascii_case("range")
        {
            range = Some(value.to_owned());
        }
    }
    Ok(range)
}

fn answer(
    mut stream: TcpStream,
    range: Option<&str>,
    file: &[u8],
    fault: Fault,
    number: usize,
) -> std::io::Result<()> {
    let start = range.and_then(|range| {
        let from = range.strip_prefix("bytes=")?.strip_suffix('-')?;
        from.parse::<usize>().ok()
    });
    let is_second = number == 1;
    let len = file.len();
    let (status, start, place) = match (start, fault) {
        (None, _) | (_, Fault::Changing) => ("200 OK", 0, None),
        (Some(_), Fault::Unplaced) if is_second => ("206 Partial Content", 0, None),
        (Some(_), Fault::Short) if is_second => {
            let status = "416 Range Not Satisfiable";
            (status, len, Some(format!("*/{}", len - 1)))
        }
        (Some(start), Fault::Misplaced) if is_second => {
            let place = format!("0-{}/{len}", len - start - 1);
            ("206 Partial Content", start, Some(place))
        }
        (Some(start), _) if start >= len => {
            let status = "416 Range Not Satisfiable";
            (status, len, Some(format!("*/{len}")))
        }
        (Some(start), _) => {
            let place = format!("{start}-{}/{len}", len - 1);
            ("206 Partial Content", start, Some(place))
        }
    };
    let tag = match fault {
        Fault::Changing => number,
        _ => 0,
    };
    let rest = &file[start..];
    let promised = rest.len() + usize::from(fault == Fault::Long);
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {promised}\r\n"
    )?;
    if let Some(place) = place {
        write!(stream, "Content-Range: bytes {place}\r\n")?;
    }
    write!(stream, "ETag: \"{tag}\"\r\nConnection: close\r\n\r\n")?;
    let cut = fault != Fault::None && number == 0;
    stream.write_all(if cut { &rest[..rest.len() / 2] } else { rest })
}
