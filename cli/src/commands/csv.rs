//! `-o csv` is refused before a command can change anything. These are the exceptions.

use super::billing::invoice::args::Invoice;
use super::identity::child::args::Child;
use super::identity::class::args::Class;
use super::site::aws::args::Aws;
use super::{Command, Local, People, Vm};

/// Whether the command prints CSV, ignores the format, or reports other errors first.
pub fn is_exempt(command: &Command) -> bool {
    matches!(
        command,
        Command::Bill(_)
            | Command::Invoice(Invoice::List { .. })
            | Command::People(People::Child(Child::List))
            | Command::People(People::Class(Class::Show(_) | Class::Links { .. }))
            | Command::List(_)
            | Command::Show(_)
            | Command::Update(_)
            | Command::Inventory(_)
            | Command::Vm(Vm::Password(_))
            | Command::Ssh(_)
            | Command::Scp(_)
            | Command::Exec(_)
            | Command::Cp(_)
            | Command::Console(_)
            | Command::Logs(_)
            | Command::Tunnel(_)
            | Command::Down(_)
            | Command::InstallPackages(_)
            | Command::Local(Local::Aws(Aws::Env(_) | Aws::Profile { .. }))
            | Command::Local(Local::Completion(_) | Local::Man(_))
    )
}
