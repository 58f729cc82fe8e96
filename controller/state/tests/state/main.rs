//! The tests of the state machine. They are one program, which instantiates its tables once.

mod bad_network_input;
mod billing;
mod class;
mod codec;
mod fixture;
mod graph;
mod hash_check;
mod image;
mod limits;
mod property;
mod published_name;
mod routes;
mod script;
mod session;
mod site;
mod storage;
mod tenancy;
mod tools;
mod trust;
mod tutorials;
mod upgrade;
mod upkeep;
mod uplink;
mod upload;
mod version;
