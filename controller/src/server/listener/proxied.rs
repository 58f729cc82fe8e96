//! Reads the header of the PROXY protocol, version 2, with which the proxy for published names
//! passes on the address of the console's client. Only a peer on loopback may send one.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::AsyncReadExt;

use super::Guarded;

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// Returns the source in an address block: two addresses, and then two ports.
fn source<const BYTES: usize>(block: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; BYTES]>,
{
    let address = *block.first_chunk::<BYTES>()?;
    let port = u16::from_be_bytes(*block.get(2 * BYTES..)?.first_chunk()?);
    Some(SocketAddr::new(address.into(), port))
}

/// Takes the header off the stream, if there is one.
pub(super) async fn take_header(io: &mut Guarded) -> io::Result<()> {
    let is_local = io.connection().remote().ip().to_canonical().is_loopback();
    if !is_local || io.peek().await? != SIGNATURE[0] {
        return Ok(());
    }
    let mut start = [0; 16];
    io.read_exact(&mut start).await?;
    let [signature @ .., _command, family, length_high, length_low] = start;
    if signature != *SIGNATURE {
        return Err(io::Error::other(
            "the client sent neither TLS nor a PROXY header",
        ));
    }
    let mut block = vec![0; u16::from_be_bytes([length_high, length_low]).into()];
    io.read_exact(&mut block).await?;
    let client = match family {
        TCP_OVER_IPV4 => source::<4>(&block),
        TCP_OVER_IPV6 => source::<16>(&block),
        _ => None,
    };
    if let Some(client) = client {
        io.connection().set_client(client);
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_source_is_the_first_address_with_the_first_port() {
        let block = [203, 0, 113, 9, 192, 0, 2, 1, 0x30, 0x39, 1, 187];
        assert_eq!(source::<4>(&block), "203.0.113.9:12345".parse().ok());
        assert_eq!(source::<16>(&block), None);
    }
}
