//! The simulated cluster's projects, parties, limits and prices.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use nube_billing::INTERNET_OUT;
use nube_billing::party::{Party, Seller};
use nube_billing::terms::{Rules, Terms};
use nube_state::billing::budget::{Action, Budget, Threshold};
use nube_state::cluster::version::{self, RaiseClusterVersion};
use nube_state::command::{AddCredit, ApplyPrices, CreateProject, InitCluster, RegisterImage};
use nube_state::{Blob, Command, Datasource, DiskFormat, DiskUse, Firmware, Quota};
use nube_types::net::Ipv4Prefix;
use nube_types::{ImageId, Mib, Name, Nanos, NetworkId, ProjectId, TimestampMs};

use super::{CLUSTER_ID, Year};

#[derive(Clone, Copy)]
pub struct Tenant {
    pub id: ProjectId,
    pub name: &'static str,
    /// City, country and VAT id.
    buyer: [&'static str; 3],
}

const fn tenant(id: u64, name: &'static str, buyer: [&'static str; 3]) -> Tenant {
    let id = ProjectId(id);
    Tenant { id, name, buyer }
}

pub const DOMESTIC: Tenant = tenant(0x11, "domestic", ["Köln", "DE", "DE811907980"]);
pub const POLISH: Tenant = tenant(0x12, "polish", ["Łódź", "PL", "PL8567346215"]);
pub const OVERSEAS: Tenant = tenant(0x13, "overseas", ["Toronto", "CA", ""]);
pub const DEPARTED: Tenant = tenant(0x14, "departed", ["Lyon", "FR", ""]);
pub const PREPAID: Tenant = tenant(0x15, "prepaid", ["Bonn", "DE", ""]);
pub const LIMITED: Tenant = tenant(0x16, "limited", ["Ulm", "DE", ""]);
pub const TENANTS: [Tenant; 6] = [DOMESTIC, POLISH, OVERSEAS, DEPARTED, PREPAID, LIMITED];
/// A label value that a spreadsheet would evaluate.
pub const FORMULA: &str = "=SUM(A1:A9)";
const EURO: i64 = 1_000_000_000;

fn party(name: &str, [city, country, vat_id]: [&str; 3]) -> Party {
    Party {
        name: name.to_owned(),
        street: "Example Street 1".to_owned(),
        postal_code: "12345".to_owned(),
        city: city.to_owned(),
        country: country.to_owned(),
        vat_id: vat_id.to_owned(),
        email: "billing@example.com".to_owned(),
        phone: "+49 30 23125 000".to_owned(),
        endpoint: match country {
            _ if vat_id.is_empty() => String::new(),
            "PL" => format!("9945:{vat_id}"),
            _ => format!("9930:{vat_id}"),
        },
        ..Party::default()
    }
}

/// The image from which a project launches.
pub fn base_image(project: ProjectId) -> ImageId {
    ImageId(0x100 + project.0)
}

pub fn image(project: ProjectId, id: ImageId) -> Result<RegisterImage> {
    Ok(RegisterImage {
        project,
        id,
        name: Name::new(&format!("image-{}", id.0))?,
        version: String::new(),
        architecture: "x86_64".to_owned(),
        user: "root".to_owned(),
        disk: Blob {
            sha256: [1; 32],
            size_bytes: 900 << 20,
        },
        disk_format: DiskFormat::Raw,
        virtual_size_bytes: 900 << 20,
        kernel: None,
        initrd: None,
        cmdline: String::new(),
        memory_min: Mib(0),
        disk_min: Mib(0),
        datasource: Datasource::Seed,
        clones_of: None,
        firmware: Firmware::Bios,
        exposed_ports: Vec::new(),
        disk_use: DiskUse::Unknown,
        hints: None,
        layer: None,
        boot: None,
        memory: None,
    })
}

impl Year {
    pub(super) fn set_up(&mut self) -> Result<()> {
        let init = InitCluster {
            cluster_id: CLUSTER_ID,
            project: ProjectId(1),
            network: NetworkId(2),
            network_prices: true,
            defaults_of_0_4: false,
            defaults_of_0_5: false,
        };
        let version = version::MAX;
        let seller = Seller {
            party: party("Example Hosting GmbH", ["München", "DE", "DE136695976"]),
            vat_basis_points: 1900,
            payment_days: 14,
            payment_terms: "By bank transfer, quoting the invoice number".to_owned(),
            iban: "DE89370400440532013000".to_owned(),
        };
        for command in [
            Command::InitCluster(init),
            Command::RaiseClusterVersion(RaiseClusterVersion { version }),
            Command::AddAddressPool(Ipv4Prefix::around(Ipv4Addr::new(198, 51, 100, 0), 24)),
            Command::SetSeller(seller.into()),
        ] {
            self.apply(None, command)?;
        }
        for Tenant { id, name, buyer } in TENANTS {
            let create = CreateProject {
                id,
                name: Name::new(name)?,
                network: NetworkId(0x200 + id.0),
                quota: Some(Quota::UNLIMITED),
            };
            let buyer = party(&format!("Example {name} company"), buyer);
            self.apply(id, Command::CreateProject(create))?;
            self.apply(id, Command::SetBuyer(id, buyer.into()))?;
            self.apply(id, Command::RegisterImage(image(id, base_image(id))?))?;
        }
        self.add_credit(1, true)?;
        self.add_credit(20, false)?;
        self.apply(PREPAID.id, Command::SetPrepaid(PREPAID.id, true))?;
        let thresholds = [(50, Action::Warn), (100, Action::Stop)];
        let thresholds = thresholds.map(|(percent, action)| Threshold { percent, action });
        let budget = Budget {
            monthly: Nanos(25 * EURO),
            thresholds: thresholds.into(),
        };
        self.apply(
            LIMITED.id,
            Command::SetBudget(LIMITED.id, Some(budget), None),
        )
    }

    pub(super) fn add_credit(&mut self, euros: i64, is_granted: bool) -> Result<()> {
        let credit = AddCredit {
            project: PREPAID.id,
            amount: Nanos(euros * EURO),
            is_granted,
            note: String::new(),
        };
        self.apply(PREPAID.id, Command::AddCredit(credit))
    }

    /// Each `step` from 1 has other prices, tiers, allowances, cap, discount and minimum.
    pub(super) fn change_prices(&mut self, step: u32, from: Option<TimestampMs>) -> Result<()> {
        let newest = self.state.prices.versions.last().context("no prices")?;
        let mut entries = newest.entries.clone();
        for price in entries.values_mut() {
            *price += *price / 13;
        }
        let factor = u64::from(step);
        let tiered = |free, tiers: &[(u64, u64)]| Terms {
            monthly_cap: 0,
            free,
            tiers: tiers.to_vec(),
        };
        let capped = Terms {
            monthly_cap: 1_500_000_000 + factor * 250_000_000,
            ..Terms::default()
        };
        let traffic = tiered(2 * factor, &[(10, 15_000_000), (20, 9_000_000)]);
        let terms = [
            ("n1.small", capped),
            ("n1.micro", tiered(50 * factor, &[(400, 1_000_000)])),
            (INTERNET_OUT, traffic),
        ];
        let rules = Rules {
            terms: terms.map(|(name, terms)| (name.to_owned(), terms)).into(),
            discounts: [(POLISH.id, 750 + 250 * step)].into(),
        };
        let prices = ApplyPrices {
            currency: None,
            effective_from: from,
            minimum_seconds: 3600 / step,
            entries,
            rules: Some(rules),
        };
        self.apply(None, Command::ApplyPrices(prices))
    }
}
