//! Runs in a guest, and sends an Ethernet frame: `frames INTERFACE HEX COUNT`. With a count above one,
//! each frame gets another source address.

use std::fs::File;
use std::io::Write;
use std::os::fd::FromRawFd;

const AF_PACKET: u16 = 17;
const SOCK_RAW: i32 = 3;

#[repr(C)]
#[derive(Default)]
struct LinkAddress {
    family: u16,
    protocol: u16,
    index: i32,
    unused: [u8; 12],
}

unsafe extern "C" {
    fn socket(domain: i32, kind: i32, protocol: i32) -> i32;
    fn bind(socket: i32, address: *const LinkAddress, length: u32) -> i32;
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, interface, digits, count] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: frames INTERFACE HEX COUNT".into());
    };
    let index = std::fs::read_to_string(format!("/sys/class/net/{interface}/ifindex"))?;
    let address = LinkAddress { family: AF_PACKET, index: index.trim().parse()?, ..LinkAddress::default() };
    // SAFETY: the address is a `sockaddr_ll`, and nothing else owns the new descriptor.
    let mut link = unsafe {
        let descriptor = socket(AF_PACKET.into(), SOCK_RAW, 0);
        if descriptor < 0 || bind(descriptor, &address, size_of::<LinkAddress>() as u32) != 0 {
            return Err(std::io::Error::last_os_error().into());
        }
        File::from_raw_fd(descriptor)
    };

    let octets = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16));
    let mut frame = octets.collect::<Result<Vec<u8>, _>>()?;
    for number in 0..count.parse::<u32>()? {
        if number > 0 {
            frame[8..12].copy_from_slice(&number.to_be_bytes());
        }
        link.write_all(&frame)?;
    }
    Ok(())
}
