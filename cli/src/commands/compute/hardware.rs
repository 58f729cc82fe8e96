//! The options that choose a VM's devices, and the explanation of a VM that does not come up.

use clap::Args;
use clap::builder::{PossibleValue, TypedValueParser};
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::with_boot_state;
use nube_proto::v1::Hardware;
use nube_types::hardware::{self, Choice, Clock, DiskBus, MachineType, NetworkCard, Os, Switch};

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Devices {
    /// Controller of a VM's disks. Only virtio and pvscsi attach volumes to a running VM.
    #[arg(long, value_name = "BUS", value_parser = Words(DiskBus::WORDS, DiskBus::default()))]
    pub disk_bus: Option<DiskBus>,
    /// Model of a VM's network card.
    #[arg(long, value_name = "CARD")]
    #[arg(value_parser = Words(NetworkCard::WORDS, NetworkCard::default()))]
    pub network_card: Option<NetworkCard>,
    /// Chipset of a VM. The disk bus ide implies i440fx.
    #[arg(long, value_name = "MACHINE")]
    #[arg(value_parser = Words(MachineType::WORDS, MachineType::default()))]
    pub machine: Option<MachineType>,
    /// Whether a VM's clock starts at UTC or, as Windows expects, at its host's local time.
    #[arg(long, value_name = "CLOCK", value_parser = Words(Clock::WORDS, Clock::default()))]
    pub clock: Option<Clock>,
    /// Choose the devices that this system needs; the other options override them. windows: sata,
    /// e1000e, UEFI, Secure Boot, a TPM, a local clock and a password. solaris: sata, e1000 and i440fx.
    #[arg(long, value_name = "SYSTEM", value_parser = Words(Os::WORDS, Os::default()))]
    pub os: Option<Os>,
    /// Firmware that boots the disk [default: the image's, which an import detects].
    #[arg(long, value_name = "FIRMWARE", ignore_case = true)]
    pub firmware: Option<Firmware>,
    /// Start only boot loaders that Microsoft has signed. It implies UEFI.
    #[arg(long, value_name = "SWITCH", value_parser = Words(Switch::WORDS, Switch::default()))]
    pub secure_boot: Option<Switch>,
    /// Give a VM a TPM 2.0. One that is turned off keeps its contents.
    #[arg(long, value_name = "SWITCH", value_parser = Words(Switch::WORDS, Switch::default()))]
    pub tpm: Option<Switch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Firmware {
    Bios,
    Uefi,
}

/// A clap parser for an option whose value is one of a few words, such as `virtio` or `sata`.
///
/// The first field holds the words that the help shows; `T::from_str` alone decides what is
/// accepted. The second field is never read: it lets the compiler infer `T` from any value.
#[derive(Clone)]
struct Words<T>(&'static [&'static str], T);

impl<T: std::str::FromStr<Err = String> + Clone + Send + Sync + 'static> TypedValueParser
    for Words<T>
{
    type Value = T;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<T, clap::Error> {
        // clap implements `TypedValueParser` for such closures. Its `parse_ref` checks for UTF-8
        // and turns the message of `T::from_str` into an error that names the option.
        let parser = |text: &str| text.parse::<T>();
        parser.parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let Self(words, _) = self;
        Some(Box::new(words.iter().copied().map(PossibleValue::new)))
    }
}

impl Devices {
    pub fn choice(self) -> Choice {
        Choice {
            disk_bus: self.disk_bus,
            network_card: self.network_card,
            machine: self.machine,
            clock: self.clock,
            os: self.os,
            firmware: self.firmware.map(|firmware| match firmware {
                Firmware::Bios => hardware::Firmware::Bios,
                Firmware::Uefi => hardware::Firmware::Uefi,
            }),
            secure_boot: self.secure_boot,
            tpm: self.tpm,
        }
    }

    /// Returns the options as the API takes them, or `None` if none is given.
    pub fn message(self) -> Option<Hardware> {
        (self.choice() != Choice::default()).then(|| self.choice().into())
    }
}

/// Adds what the host knows about the VM's boot to the error of a wait that timed out.
pub async fn explain(client: &Client, instance: &str, error: Error) -> Error {
    if error.exit() != Exit::Unavailable {
        return error;
    }
    // If this fails too, the first error says enough.
    let current = with_boot_state(client, instance).await.ok();
    match current.as_ref().and_then(nube_present::hardware::obstacle) {
        Some((details, next_step)) => details.iter().fold(error, Error::detail).hint(next_step),
        None => error,
    }
}
