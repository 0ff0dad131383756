//! Compiles only while the public API of the releases from 937869b (0.2) to 0.7.0 is there.
//! It names every public item and method, builds each struct by literal, matches each enum
//! exhaustively, and implements traits with only their required methods. The lists in this folder
//! are those of 937869b, and each later release has a folder with what it added. Never change the
//! lists to make it compile.
//!
//! Left out are what a release does not allow (private fields, `non_exhaustive`), generic methods,
//! the members of generic types, what needs a further feature, the crates for tests, and the
//! contents of the modules `canary`, which are for the simulator and grow with each rule.
//! Releases after 0.5.0 add no list for `cluster-tools`, `cluster-folder` and `coordinate-tools`.

/// `MODULE: ITEM...;`
macro_rules! items {
    ($($module:path: $($item:ident)*;)*) => {
        $(#[allow(unused_imports)]
        const _: () = {
            use $module as module;
            use module::{$($item as _),*};
        };)*
    };
}

/// `STRUCT: (FIELD...);`
macro_rules! structs {
    ($($name:path: ($($field:tt)*);)*) => {
        $(#[allow(clippy::init_numbered_fields)]
        const _: fn() = || {
            use $name as Struct;
            let _ = Struct { $($field: crate::any()),* };
        };)*
    };
}

/// `ENUM: VARIANT(FIELD...)...;`
macro_rules! enums {
    ($($name:path: $($variant:ident $(($($field:tt)*))?)*;)*) => {
        $(const _: fn() = || {
            use $name as Enum;
            match crate::any() {
                $(Enum::$variant { $($($field: _),*)? } => {})*
            }
        };)*
    };
}

/// `TYPE: METHOD...;`
macro_rules! methods {
    ($($name:ty: $($method:ident)*;)*) => {
        $(const _: fn() = || {
            $(let _ = <$name>::$method;)*
        };)*
    };
}

mod chat_api;
mod client_api;
mod coordination_api;
mod coordination_client_api;
mod coordination_etcd_api;
mod coordinator_api;
mod guard_api;
mod guest_replica_api;
mod host_agent_api;
mod local_web_api;
mod protocol_api;
mod rivals_api;
mod shared_registers_api;
mod traits;

mod b4d88ef;
mod d0164e9;
mod v0_5;
mod v0_6;
mod v0_7;

items! {
    client::application: Application Bytes Delivered EchoSized KeyValue Log;
    coordination_client::limits: MAX_FIELDS MAX_MESSAGE_BYTES MAX_REPLY_BYTES;
}

const _: fn() -> rivals::crypto::Signed<u8> =
    || rivals::crypto::Signed { signer: any(), body: any(), signature: any() };

/// Stands for a value of any type, in code that is only compiled.
fn any<T>() -> T {
    unreachable!("this code never runs")
}

fn main() {}
