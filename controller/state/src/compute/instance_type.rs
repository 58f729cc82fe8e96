//! Instance types: the sizes on offer. Prices are in the price book.
//!
//! VMs and containers have separate families, because they cost differently and a bill must show
//! which was used. A type of the wrong family is refused instead of substituted, so that users pay
//! only for the type that they named.

use minicbor::{Decode, Encode};
use nube_types::limits::{
    BANDWIDTH_MBIT_MAX, DEVICES_PER_INSTANCE_MAX, IMAGE_DISK_BYTES_MAX, NAME_BYTES_MAX,
    SLEEP_AFTER_SECONDS_MAX, SLEEP_AFTER_SECONDS_MIN, TYPE_ALIASES_MAX,
};
use nube_types::{Mib, Name};

use crate::billing::{books, price};
use crate::cluster::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::Image;
use crate::table::Record;

/// A refusal quotes at most this many characters of a name.
const QUOTED_CHARS_MAX: usize = 70;
const MEMORY_MIB: std::ops::RangeInclusive<u64> = 64..=4 << 20;
const DISK_MIB: std::ops::RangeInclusive<u64> = 256..=IMAGE_DISK_BYTES_MAX >> 20;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct InstanceType {
    /// For example `n1.micro`. Also the resource name in the price book.
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub vcpus: u32,
    #[n(2)]
    pub memory: Mib,
    #[n(3)]
    pub disk: Mib,
    /// A type that is not for containers is for VMs.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub for_containers: bool,
    /// The limits of a VM's own disk.
    #[n(5)]
    pub disk_limits: Option<DiskLimits>,
    /// The bandwidth per second, in each direction.
    #[n(6)]
    pub bandwidth_mbit: Option<u32>,
    /// Its VMs get no nested virtualization. Types from before cluster version 3 allow it.
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub without_nesting: bool,
    /// Its instances hold vCPUs and memory only while they run; see [`super::room`].
    #[cbor(n(8), skip_if = "std::ops::Not::not")]
    pub releases_memory: bool,
    #[n(9)]
    pub devices: Option<Box<Devices>>,
}

/// The PCI devices that each VM of a type gets from its host.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Devices {
    #[n(0)]
    pub name: Name,
    #[n(1)]
    pub count: u32,
    /// After this long, the VM is stopped if another waits for such a device.
    #[n(2)]
    pub turn_s: Option<u32>,
    /// The VM is stopped when it has been idle for this long.
    #[n(3)]
    pub idle_s: Option<u32>,
}

impl InstanceType {
    pub fn device_count(&self) -> u64 {
        self.devices
            .as_ref()
            .map_or(0, |devices| devices.count.into())
    }
}

/// Zero is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskLimits {
    #[n(0)]
    pub iops: u32,
    #[n(1)]
    pub mib_per_s: u32,
}

impl Record for InstanceType {
    type Key = String;
    fn key(&self) -> String {
        self.name.clone()
    }
}

/// Returns what a new cluster offers.
pub fn default_types() -> Vec<InstanceType> {
    // The columns are the size's name, its vCPUs, and its memory and disk in MiB.
    let sizes = [
        ("micro", 1, 128, 1024),
        ("small", 1, 512, 10 * 1024),
        ("medium", 2, 2048, 20 * 1024),
        ("large", 4, 8192, 40 * 1024),
    ];
    let family = |family: &str, for_containers| {
        sizes.map(|(size, vcpus, memory, disk)| InstanceType {
            name: format!("{family}.{size}"),
            vcpus,
            memory: Mib(memory),
            disk: Mib(disk),
            for_containers,
            disk_limits: None,
            without_nesting: false,
            releases_memory: false,
            devices: None,
            bandwidth_mbit: None,
        })
    };
    [family("n1", false), family("c1", true)].concat()
}

pub fn is_retired(state: &State, name: &str) -> bool {
    books::current(state).retired_types.contains(name)
}

/// The offered types of the image's family. Some may be too small for it.
pub fn for_image<'a>(state: &'a State, image: &Image) -> impl Iterator<Item = &'a InstanceType> {
    let for_containers = image.is_for_containers();
    let types = state.instance_types.iter();
    types
        .filter(move |size| size.for_containers == for_containers && !is_retired(state, &size.name))
}

/// The smallest type of the right kind that meets the image's minimums and hints. Among types of
/// one size it is the cheapest, and then one without limits. Devices, and a start that may have to
/// wait, are chosen only if nothing else fits.
pub fn default_for<'a>(state: &'a State, image: &Image) -> Option<&'a InstanceType> {
    let hints = image.spec.hints.unwrap_or_default();
    // The lowest rank wins, and its first fields weigh most. If no type fits, the largest is
    // chosen, so that the error shows its sizes.
    let rank = |size: &&InstanceType| {
        let below_hinted_memory = hints.memory.0.saturating_sub(size.memory.0);
        let below_hints = (below_hinted_memory, hints.vcpus.saturating_sub(size.vcpus));
        let below_minimum_memory = image.spec.memory_min.0.saturating_sub(size.memory.0);
        let is_disk_too_small = size.disk < image.disk_min();
        let price = state
            .prices
            .price_at(&size.name, state.time)
            .map(|(_, price)| price);
        let is_limited = size.disk_limits.is_some() || size.bandwidth_mbit.is_some();
        (
            size.devices.is_some(),
            below_minimum_memory,
            below_hints,
            is_disk_too_small,
            size.releases_memory,
            size.memory,
            size.disk,
            size.vcpus,
            price,
            is_limited,
        )
    };
    for_image(state, image).min_by_key(rank)
}

/// Refuses a type that is retired, of the wrong family, or with too little memory for the image.
pub fn check(state: &State, size: &InstanceType, image: &Image) -> Result<(), Refusal> {
    let type_name = &size.name;
    let name = image.name();
    let rule = if is_retired(state, type_name) {
        format!("{type_name} is retired; choose one from `cloudctl type list`")
    } else if size.for_containers != image.is_for_containers() {
        let (type_is_for, image_makes) = match size.for_containers {
            true => ("containers", "VMs"),
            false => ("VMs", "containers"),
        };
        let alternative = for_image(state, image)
            .filter(|other| other.vcpus >= size.vcpus && other.memory >= size.memory)
            .min_by_key(|other| (other.memory, other.vcpus));
        let advice = alternative.map_or_else(String::new, |alternative| {
            format!(": take {}", alternative.name)
        });
        format!("{type_name} is for {type_is_for}, and image `{name}` makes {image_makes}{advice}")
    } else if size.memory < image.spec.memory_min {
        let needed = image.spec.memory_min;
        let memory = size.memory;
        format!("image `{name}` needs {needed} of memory; {type_name} has {memory}")
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid {
        field: "instance_type".to_owned(),
        rule,
    })
}

fn asleep_resource(size: &InstanceType) -> String {
    format!("{}{}", nube_types::sleep::RESOURCE_PREFIX, size.name)
}

/// Returns what a new container type costs while it sleeps: as much per MiB as the dearest existing
/// one.
fn asleep_price(state: &State, new: &InstanceType) -> Option<u64> {
    if !new.for_containers || crate::cluster::version::current(state) < crate::cluster::version::V3
    {
        return None;
    }
    let price_for_new_memory = |size: &InstanceType| {
        let (_, price) = state.prices.price_at(&asleep_resource(size), state.time)?;
        price
            .saturating_mul(new.memory.0)
            .checked_div(size.memory.0)
    };
    let containers = state
        .instance_types
        .iter()
        .filter(|size| size.for_containers);
    containers.filter_map(price_for_new_memory).max()
}

/// Adds a type. `price` is in nano-units per hour.
pub(crate) fn create(
    state: &mut State,
    size: InstanceType,
    price: u64,
) -> Result<Outcome, Refusal> {
    check_new(state, &size)?;
    check_devices(&size)?;
    if size.bandwidth_mbit.is_some() {
        crate::network::uplink::check_agents(state)?;
    }
    let asleep = asleep_price(state, &size).map(|asleep| asleep.min(price));
    state.atomically(|state| {
        price::add_resource(state, &size.name, price)?;
        if let Some(asleep) = asleep {
            price::add_resource(state, &asleep_resource(&size), asleep)?;
        }
        state.instance_types.put(size);
        Ok(Outcome::Done)
    })
}

fn check_devices(size: &InstanceType) -> Result<(), Refusal> {
    let Some(devices) = &size.devices else {
        return Ok(());
    };
    if size.for_containers || !size.releases_memory {
        return Err(Refusal::invalid(
            "device",
            "only a type for VMs that releases its memory has devices",
        ));
    }
    if !(1..=DEVICES_PER_INSTANCE_MAX).contains(&devices.count) {
        return Err(Refusal::invalid(
            "device_count",
            format!("{} is not 1 to {DEVICES_PER_INSTANCE_MAX}", devices.count),
        ));
    }
    for (field, seconds) in [
        ("turn_seconds", devices.turn_s),
        ("idle_stop_seconds", devices.idle_s),
    ] {
        if let Some(seconds) = seconds.filter(|seconds| {
            !(SLEEP_AFTER_SECONDS_MIN..=SLEEP_AFTER_SECONDS_MAX).contains(seconds)
        }) {
            return Err(Refusal::invalid(
                field,
                format!(
                    "{seconds} is not {SLEEP_AFTER_SECONDS_MIN} to {SLEEP_AFTER_SECONDS_MAX} seconds"
                ),
            ));
        }
    }
    Ok(())
}

fn check_new(state: &State, size: &InstanceType) -> Result<(), Refusal> {
    let truncated_name: String = size.name.chars().take(QUOTED_CHARS_MAX).collect();
    let escaped_name = truncated_name.escape_debug();
    // The dot keeps types apart from the price book's other resources, also from future ones.
    let parts = size.name.split_once('.');
    let limits = size.disk_limits.unwrap_or_default();
    let (field, rule) = if parts.is_none_or(|(family, size)| family.is_empty() || size.is_empty()) {
        (
            "name",
            format!("`{escaped_name}` must be a family and a size, as in m1.xlarge"),
        )
    } else if state.instance_types.get(&size.name).is_some() {
        (
            "name",
            format!("`{escaped_name}` exists, and its sizes cannot change; choose another name"),
        )
    } else if size.name.starts_with(nube_types::sleep::RESOURCE_PREFIX)
        && crate::cluster::version::current(state) >= crate::cluster::version::SLEEP
    {
        (
            "name",
            format!("`{escaped_name}` names a price for sleep; choose another family"),
        )
    } else if books::current(state).type_aliases.contains_key(&size.name) {
        (
            "name",
            format!("`{escaped_name}` is an alias; remove that first"),
        )
    } else if !(1..=255).contains(&size.vcpus) {
        ("vcpus", format!("{} is not 1 to 255", size.vcpus))
    } else if !MEMORY_MIB.contains(&size.memory.0) {
        (
            "memory_mib",
            format!("{} is not 64 MiB to 4 TiB", size.memory),
        )
    } else if !DISK_MIB.contains(&size.disk.0) {
        ("disk_mib", format!("{} is not 256 MiB to 2 TiB", size.disk))
    } else if size.for_containers && size.disk_limits.is_some() {
        ("kind", "only a type for VMs can limit its disk".to_owned())
    } else if !matches!(limits.iops, 0 | 10..=1_000_000) {
        ("disk_iops", format!("{} is not 10 to 1000000", limits.iops))
    } else if limits.mib_per_s > 1_000_000 {
        let rule = format!("{} is not 1 to 1000000", limits.mib_per_s);
        ("disk_mib_per_second", rule)
    } else if let Some(mbit) = size
        .bandwidth_mbit
        .filter(|mbit| !(1..=BANDWIDTH_MBIT_MAX).contains(mbit))
    {
        (
            "bandwidth_mbit_per_second",
            format!("{mbit} is not 1 to {BANDWIDTH_MBIT_MAX}"),
        )
    } else {
        return Ok(());
    };
    Err(Refusal::invalid(field, rule))
}

/// Retires a type or offers it again. Its record stays, because instances and bills refer to it.
pub(crate) fn set_retired(
    state: &mut State,
    name: String,
    retired: bool,
) -> Result<Outcome, Refusal> {
    if state.instance_types.get(&name).is_none() {
        return Err(Refusal::NotFound {
            kind: Kind::InstanceType,
            reference: name,
        });
    }
    books::update(state, |books| {
        match retired {
            true => books.retired_types.insert(name),
            false => books.retired_types.remove(&name),
        };
    });
    state.placement_revision = state.index;
    Ok(Outcome::Done)
}

/// The name of the type that a name or an alias stands for.
pub fn unalias(state: &State, name: String) -> String {
    books::current(state)
        .type_aliases
        .get(&name)
        .cloned()
        .unwrap_or(name)
}

pub(crate) fn set_alias(
    state: &mut State,
    alias: String,
    name: Option<String>,
) -> Result<Outcome, Refusal> {
    let is_part = |part: &str| {
        let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !part.is_empty() && part.bytes().all(allowed)
    };
    let truncated_alias: String = alias.chars().take(QUOTED_CHARS_MAX).collect();
    let escaped_alias = truncated_alias.escape_debug();
    if alias.len() > NAME_BYTES_MAX || !alias.contains('.') || !alias.split('.').all(is_part) {
        let rule = format!("`{escaped_alias}` must be a family and a size, as in t3.micro");
        return Err(Refusal::invalid("alias", rule));
    }
    if state.instance_types.get(&alias).is_some() {
        let rule = format!("`{escaped_alias}` is the name of a type; choose another");
        return Err(Refusal::invalid("alias", rule));
    }
    if let Some(name) = &name {
        if state.instance_types.get(name).is_none() {
            return Err(Refusal::not_found(Kind::InstanceType, name));
        }
        let others = books::current(state)
            .type_aliases
            .keys()
            .filter(|other| **other != alias);
        resource::check_room("aliases of types", others.count(), TYPE_ALIASES_MAX)?;
    }
    books::update(state, |books| {
        match name {
            Some(name) => books.type_aliases.insert(alias, name),
            None => books.type_aliases.remove(&alias),
        };
    });
    state.placement_revision = state.index;
    Ok(Outcome::Done)
}

pub(crate) fn note_alias(_: &State, alias: String, name: Option<String>) -> Note {
    let detail = name.map_or("removed".to_owned(), |name| format!("for {name}"));
    Note::new("type.alias", Kind::InstanceType, &alias, &alias).detail(detail)
}

pub(crate) fn note_create(_: &State, size: InstanceType, _: u64) -> Note {
    let detail = format!(
        "{} vCPUs, {}, {} of disk",
        size.vcpus, size.memory, size.disk
    );
    Note::new("type.create", Kind::InstanceType, &size.name, &size.name).detail(detail)
}

pub(crate) fn note_retired(_: &State, name: String, retired: bool) -> Note {
    let action = if retired { "type.retire" } else { "type.offer" };
    Note::new(action, Kind::InstanceType, &name, &name)
}
