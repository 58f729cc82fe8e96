//! Instance types: the sizes on offer. Prices are in the price book.
//!
//! VMs and containers have separate families, because they cost differently and a bill must show
//! which was used. A type of the wrong family is refused instead of substituted, so that users pay
//! only for the type that they named.

use minicbor::{Decode, Encode};
use nube_types::Mib;

use crate::image::Image;
use crate::outcome::Refusal;
use crate::state::State;
use crate::table::Record;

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
    /// Otherwise it is for VMs.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub for_containers: bool,
}

impl Record for InstanceType {
    type Key = String;
    fn key(&self) -> String {
        self.name.clone()
    }
}

/// What a new cluster offers.
#[must_use]
pub fn default_types() -> Vec<InstanceType> {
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
        })
    };
    [family("n1", false), family("c1", true)].concat()
}

/// The types of the image's family. Some may be too small for it.
pub fn for_image<'a>(state: &'a State, image: &Image) -> impl Iterator<Item = &'a InstanceType> {
    let for_containers = image.is_for_containers();
    let types = state.instance_types.iter();
    types.filter(move |size| size.for_containers == for_containers)
}

/// Refuses a type of the wrong family or with too little memory for the image.
pub fn check(state: &State, size: &InstanceType, image: &Image) -> Result<(), Refusal> {
    let (own, name) = (&size.name, image.name());
    let rule = if size.for_containers != image.is_for_containers() {
        let (of, makes) = match size.for_containers {
            true => ("containers", "VMs"),
            false => ("VMs", "containers"),
        };
        let like = for_image(state, image)
            .filter(|other| other.vcpus >= size.vcpus && other.memory >= size.memory)
            .min_by_key(|other| (other.memory, other.vcpus));
        let advice = like.map_or_else(String::new, |like| format!(": take {}", like.name));
        format!("{own} is for {of}, and image `{name}` makes {makes}{advice}")
    } else if size.memory < image.spec.memory_min {
        let (needed, memory) = (image.spec.memory_min, size.memory);
        format!("image `{name}` needs {needed} of memory; {own} has {memory}")
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid {
        field: "instance_type".to_owned(),
        rule,
    })
}
