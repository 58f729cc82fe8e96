//! The server's side of RFB's handshake, with a password that works once. It keeps this machine's
//! other users from the screen.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use des::Des;
use des::cipher::{BlockEncrypt, KeyInit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::rfb::{VERSION, array};

const VNC_AUTHENTICATION: u8 = 2;
/// The two values of the `SecurityResult` message.
const SECURITY_OK: u32 = 0;
const SECURITY_FAILED: u32 = 1;
const ALPHABET: &[u8] = b"abcdefghijkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
/// A viewer asks its user for the password in the middle of the handshake.
const LOGIN_MAX: Duration = Duration::from_secs(120);
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_secs(1);
const WRONG_PASSWORD: &str = "the password is wrong, or was used before";

/// The password for the next viewer. VNC uses eight characters at most.
pub struct Password(Mutex<[u8; 8]>);

fn random() -> [u8; 8] {
    std::array::from_fn(|_| ALPHABET[rand::random_range(..ALPHABET.len())])
}

impl Password {
    pub fn new() -> Self {
        Self(Mutex::new(random()))
    }

    fn bytes(&self) -> MutexGuard<'_, [u8; 8]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn current(&self) -> String {
        self.bytes().map(char::from).iter().collect()
    }

    /// Checks a viewer's response to the challenge. A correct response replaces the password.
    fn redeem(&self, mut challenge: [u8; 16], response: [u8; 16]) -> bool {
        let mut password = self.bytes();
        // VNC encrypts the challenge with DES. The key is the password, each byte bit-reversed.
        let cipher = Des::new(&password.map(u8::reverse_bits).into());
        challenge
            .chunks_mut(8)
            .for_each(|block| cipher.encrypt_block(block.into()));
        if challenge == response {
            *password = random();
        }
        challenge == response
    }

    /// Authenticates a viewer, and returns after its `ClientInit`.
    pub async fn check(&self, viewer: &mut TcpStream) -> io::Result<()> {
        tokio::time::timeout(LOGIN_MAX, self.handshake(viewer)).await?
    }

    async fn handshake(&self, viewer: &mut TcpStream) -> io::Result<()> {
        viewer.set_nodelay(true)?;
        viewer.write_all(VERSION).await?;
        let version = &array::<12>(viewer).await?;
        if !version.starts_with(b"RFB ") {
            return Err(io::Error::other(
                "this is no VNC viewer; for a browser, use `cloudctl web`",
            ));
        }
        // Any other version counts as 3.3, in which the server chooses.
        if version == VERSION || version == b"RFB 003.007\n" {
            // The server offers a list of one security type, and the viewer confirms it.
            viewer.write_all(&[1, VNC_AUTHENTICATION]).await?;
            viewer.read_u8().await?;
        } else {
            viewer.write_u32(VNC_AUTHENTICATION.into()).await?;
        }
        let challenge: [u8; 16] = rand::random();
        viewer.write_all(&challenge).await?;
        if self.redeem(challenge, array(viewer).await?) {
            viewer.write_u32(SECURITY_OK).await?;
            return viewer.read_u8().await.map(drop);
        }
        tokio::time::sleep(WRONG_PASSWORD_PAUSE).await;
        viewer.write_u32(SECURITY_FAILED).await?;
        // Only version 3.8 has a reason for the failure.
        if version == VERSION {
            viewer.write_u32(WRONG_PASSWORD.len() as u32).await?;
            viewer.write_all(WRONG_PASSWORD.as_bytes()).await?;
        }
        Err(io::Error::other(WRONG_PASSWORD))
    }
}
