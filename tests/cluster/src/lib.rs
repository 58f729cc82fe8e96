//! Real controllers: what must hold of the control plane when its processes die
//! and when its clients mean no good. Each module of the test program is one guarantee;
//! `door` speaks to controllers as any identity, `raw` in any message.

pub mod api;
pub mod raw;
