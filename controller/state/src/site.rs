//! The site area holds the settings that customers see, and the queues of outgoing messages.
//!
//! # Terms
//!
//! - The *site* is the name and address under which customers know the cluster, together with its
//!   mail server, its identity provider and its certificate (`site`).
//! - A *sealed* secret was encrypted by the proposer before it entered the log.
//! - An *order* is an attempt to get the site's certificate from an ACME authority. The leader
//!   carries it out and records each step.
//! - An *ACME binding* is the credential with which an authority ties an ACME account to its
//!   customer.
//! - A *notice* reports an invoice, a budget threshold, used-up credit or problems, or tests a
//!   webhook.
//! - A *delivery* is a notice that waits to be sent to one webhook (`webhook`).
//! - A *topic* says what a queued mail is about. The leader finds the recipients and writes the
//!   text at each attempt (`mail`).
//! - An *alias* maps a zone, an owner or an image that AWS tools name to one of this cluster. It
//!   may outlive its target (`aws`).
//!
//! # Invariants
//!
//! - The entry that causes a message also queues it, so a change of the leader loses none. Mail is
//!   queued only while the site has a mail server.
//! - A full webhook queue drops its oldest delivery. A full mail queue never drops an invoice, or
//!   an invitation or password reset that is still being attempted.
//! - Every secret of the site's settings and certificate is stored sealed.
//! - ACME and an identity provider can be set only while the site has a URL.
//! - A step of an order is refused if the URL or the ACME directory has changed since the order
//!   began. The certificate is dropped when the domain changes or ACME is turned off.
//! - Events about a webhook omit its URL, which may contain a token.
//!
//! The diagram shows the states of a mail and of a webhook delivery.
//!
//! ```text
//! queued ──► due ── success ──► removed
//!            ▲ │
//!       wait │ │ failure
//!            │ ▼
//!           failed ── no retry left ─┬─► a delivery is removed
//!                                    └─► a mail stays as undeliverable
//! ```

pub mod aws;
pub mod mail;
pub mod site;
pub mod webhook;
