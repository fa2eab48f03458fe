//! The modules of this folder.

pub mod address_check;
pub mod connection;
pub mod dialer;
pub mod fair_polling;
pub mod listener;
pub mod rejections;
pub mod slots;
pub mod tls;
