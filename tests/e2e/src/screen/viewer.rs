//! A minimal RFB 3.8 client (RFC 6143) that stays connected, and reads only when it is asked to.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nube_harness::{PATIENCE, run};

use crate::guest_tool;

const VNC_AUTHENTICATION: u8 = 2;
const RAW: i32 = 0;
const DESKTOP_SIZE: i32 = -223;
/// Asks for 640 by 400 pixels, whether or not they have changed.
const UPDATE_REQUEST: [u8; 10] = [3, 0, 0, 0, 0, 0, 2, 128, 1, 144];
const POINTER_MOVE: [u8; 6] = [5, 0, 0, 9, 0, 9];
const ENTER: [u8; 2] = [0xff, 0x0d];

const RESPOND: &str = "
import json, sys
from vncdotool import rfb
print(list(rfb.des_encrypt(rfb._vnc_des(sys.argv[1]), bytes(json.loads(sys.argv[2])))))";

pub struct Viewer {
    stream: TcpStream,
    bytes_per_pixel: usize,
}

impl Viewer {
    pub fn connect(port: u16, password: &str) -> Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(Duration::from_secs(2)))?;
        let mut viewer = Self {
            stream,
            bytes_per_pixel: 0,
        };
        viewer.log_in(password)?;
        // Asks for exclusive access, which must not disconnect the others.
        viewer.send(&[0])?;
        viewer.bytes_per_pixel = usize::from(viewer.array::<20>()?[4] / 8);
        let _name = viewer.string()?;
        viewer.send(&[[2, 0, 0, 2], RAW.to_be_bytes(), DESKTOP_SIZE.to_be_bytes()].concat())?;
        Ok(viewer)
    }

    fn log_in(&mut self, password: &str) -> Result<()> {
        let version = self.array::<12>()?;
        ensure!(&version == b"RFB 003.008\n", "{version:?}");
        self.send(&version)?;
        let [count] = self.array::<1>()?;
        ensure!(count > 0, "refused: {}", self.string()?);
        let offered = self.bytes(count.into())?;
        ensure!(offered == [VNC_AUTHENTICATION], "offered: {offered:?}");
        self.send(&offered)?;
        let challenge = format!("{:?}", self.array::<16>()?);
        let mut python = guest_tool("vnc", "python")?;
        let response = run(python.args(["-c", RESPOND, password, &challenge]))?.ok()?;
        self.send(&serde_json::from_str::<Vec<u8>>(&response)?)?;
        let result = u32::from_be_bytes(self.array()?);
        ensure!(result == 0, "refused: {}", self.string()?);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn bytes(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn number(&mut self) -> Result<usize> {
        Ok(u16::from_be_bytes(self.array()?).into())
    }

    fn string(&mut self) -> Result<String> {
        let length = u32::from_be_bytes(self.array()?);
        Ok(String::from_utf8(self.bytes(length.try_into()?)?)?)
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(bytes)?)
    }

    /// Types a line that needs no Shift key.
    pub fn enter(&mut self, line: &str) -> Result<()> {
        for [high, low] in line.bytes().map(|byte| [0, byte]).chain([ENTER]) {
            for is_down in [1, 0] {
                self.send(&[4, is_down, 0, 0, 0, 0, high, low])?;
            }
            // A PS/2 keyboard buffers only a few keys.
            std::thread::sleep(Duration::from_millis(40));
        }
        Ok(())
    }

    pub fn request_picture(&mut self) -> Result<()> {
        self.send(&UPDATE_REQUEST)
    }

    /// Asks for a picture, and waits for its pixels.
    pub fn gets_picture(&mut self) -> Result<()> {
        let mut pixels = 0;
        while pixels == 0 {
            self.request_picture()?;
            let [kind, _] = self.array::<2>()?;
            ensure!(kind == 0, "a message of type {kind}");
            for _ in 0..self.number()? {
                let _position = self.array::<4>()?;
                let width = self.number()?;
                let height = self.number()?;
                match i32::from_be_bytes(self.array()?) {
                    RAW => {
                        self.bytes(width * height * self.bytes_per_pixel)?;
                        pixels += width * height;
                    }
                    DESKTOP_SIZE => {}
                    other => bail!("the encoding {other} was not asked for"),
                }
            }
        }
        Ok(())
    }

    /// Sends 64 KiB of valid messages.
    pub fn burst(&mut self) -> Result<()> {
        self.send(
            &[&UPDATE_REQUEST[..], &POINTER_MOVE[..]]
                .concat()
                .repeat(4096),
        )
    }

    /// Waits until the server closes the connection.
    pub fn is_disconnected(&mut self) -> Result<()> {
        match io::copy(&mut self.stream, &mut io::sink()) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
            other => other.map(drop).context("the viewer is still connected"),
        }
    }
}
